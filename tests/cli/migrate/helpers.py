"""Small helpers that several test modules use."""


def member(name: str, status: int = 1, **tags: str) -> dict[str, object]:
    return {"Name": name, "Addr": "127.0.0.1", "Port": 8301, "Tags": tags, "Status": status}
