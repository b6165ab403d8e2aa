"""Responses of common health endpoints, with their summaries."""

import json

REFUSED = "connection refused: orders-db:5432"
SPRING = {
    "status": "DOWN",
    "components": {
        "db": {"status": "DOWN", "details": {"error": REFUSED}},
        "disk": {"status": "UP", "details": {"free": 1}},
    },
}
ASP_NET = {
    "status": "Unhealthy",
    "results": {
        "db": {"status": "Unhealthy", "description": REFUSED, "data": {}},
        "queue": {"status": "Healthy", "description": "empty"},
    },
}
MICROPROFILE = {
    "status": "DOWN",
    "checks": [
        {"name": "db", "status": "DOWN", "data": {"error": REFUSED}},
        {"name": "queue", "status": "UP"},
    ],
}
IETF = {"status": "fail", "checks": {"db": [{"status": "fail", "output": REFUSED}]}}
BODIES = [json.dumps(body) for body in (SPRING, ASP_NET, MICROPROFILE, IETF)]
EXAMPLES = [
    *((body, f"db: {REFUSED}") for body in BODIES),
    *(
        (f"HTTP GET http://a/health: 503 Busy Output: {body}", f"503 Busy: db: {REFUSED}")
        for body in BODIES
    ),
    ("TCP connect 10.0.0.1:80:\n refused\n", "TCP connect 10.0.0.1:80: refused"),
    ('{"error": {"message": "no database"}}', "no database"),
    ('{"Entries": {"db": {"Status": "Unhealthy"}}} exit 2', "db: Unhealthy"),
    ('{"checks": [{"status": "DOWN", "error": "full"}]}', "full"),
    (json.dumps(SPRING)[:130], REFUSED),
    (r'{"checks": [{"error": "no \"db\""}, {"error": "res', 'no "db"; res'),
    (
        json.dumps({"checks": {name: {"status": "x"} for name in "abcdefg"}}),
        "a: x; b: x; c: x; d: x; e: x and 2 more",
    ),
    ('{"free": 3}', '{"free": 3}'),
    ("HTTP GET http://a/: 502 Bad Gateway Output: <html>\n<style>p {}", "502 Bad Gateway"),
    ("HTTP GET http://a/: 500 Error Output: org.sql.PoolException: empty", "500 Error: empty"),
    ("x" * 400 + "\nreset", "x" * 292 + "…; reset"),
    ("", ""),
]
"""Outputs and their summaries. The web UI's `gist.js` is tested against them too."""
