"""`svcmesh services register FILE` registers everything that the files define, or nothing."""

import json

import pytest

REGISTER = "/v1/agent/service/register"
WEB = 'service { name = "web" port = 80 %s }\n'
TTL = '{ check_id = "up" name = "up" ttl = "1m" }'
BESIDE = 'check { id = "up" service_id = "%s" ttl = "1m" }\n'


@pytest.fixture
def files(tmp_path, api):
    """Write each text to a file in one directory, and return the paths."""
    api.answer(REGISTER, "")

    def write(*texts):
        paths = [tmp_path / f"{number}.hcl" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return [*map(str, paths)]

    return write


def checks_sent(api):
    return [[one["CheckID"] for one in sent.body.get("Checks", ())] for sent in api.requests]


@pytest.mark.parametrize(
    ("texts", "problem"),
    [
        ([WEB % "" + WEB % 'tags = ["ro"]'], 'two services have the ID "web"'),
        ([WEB % "", WEB % 'tags = ["ro"]'], 'two services have the ID "web"'),
        (['{"service": {"name": "a"}, "service": {"name": "b"}}'], '"service" appears more than'),
        ([WEB % "port = 81"], '"port" appears more than once'),
        ([WEB % "Port = 81"], '"port" appears again in another spelling'),
        ([WEB % f"checks = [{TTL}, {TTL}]"], 'two checks have the ID "up"'),
        ([WEB % 'checks = [{check_id = "a" ttl = "1m"}, {id = "a" ttl = "2m"}]'], 'the ID "a"'),
        ([WEB % f"connect {{ sidecar_service {{ checks = [{TTL}, {TTL}] }} }}"], 'the ID "up"'),
        ([WEB % f"check {TTL}", BESIDE % "web"], 'two checks have the ID "up"'),
        ([WEB % f"check {TTL}", WEB % f'id = "b" check {TTL}'], 'two checks have the ID "up"'),
        ([WEB % 'check { http = "http://a" tcp = "a:1" interval = "1s" }'], "both http and tcp"),
        ([WEB % "", BESIDE % "db"], '"up" belongs to no service in these files: define "db"'),
        ([WEB % "", BESIDE % ""], "no service in these files: set its service_id"),
    ],
)
def test_files_that_would_lose_a_part_are_refused(run, api, files, texts, problem):
    paths = files(*texts)
    result = run("services", "register", *paths)
    assert (result.status, result.out, api.requests) == (1, "", [])
    assert problem in result.err
    api.otherwise = (200, "", 0)
    assert run("services", "deregister", *paths).status == 0


@pytest.mark.parametrize(
    "block",
    [
        'check { docker_container_id = "c" args = ["true"] interval = "1s" }',
        'check { http = "" args = [] tcp = "a:1" interval = "1s" }',
        "connect { sidecar_service { port = 21000 proxy { local_service_port = 81 } } }",
    ],
)
def test_fields_that_belong_together_are_accepted(run, files, block):
    result = run("services", "register", *files(WEB % block))
    assert (result.status, result.err) == (0, "")


def test_standalone_check_is_sent_with_its_service_from_another_file(run, api, files):
    paths = files(BESIDE % "web", 'service { name = "db" }', WEB % 'check { ttl = "1m" }')
    assert run("services", "register", *paths, paths[0], paths[1]).status == 0
    assert checks_sent(api) == [[], ["service:web", "up"]]


def test_later_file_in_a_directory_overrides_an_earlier_one(run, api, files, tmp_path):
    files(WEB % 'tags = ["old"]', WEB % 'tags = ["new"]')
    result = run("services", "register", str(tmp_path))
    assert [sent.body["Tags"] for sent in api.requests] == [["new"]]
    assert result.err == 'Warning: a later file overrides the service "web"\n'


@pytest.mark.parametrize(
    "texts",
    [
        [WEB % "", 'service { id = "web" name = "db" port = 81 }'],
        [WEB % "" + BESIDE % "web", 'service { name = "db" }' + BESIDE % "db"],
    ],
)
def test_unrelated_definitions_in_a_directory_may_not_share_an_id(run, api, files, tmp_path, texts):
    files(*texts)
    assert (run("services", "register", str(tmp_path)).status, api.requests) == (1, [])


def test_extension_may_be_in_uppercase(run, api, tmp_path):
    api.answer(REGISTER, "")
    (tmp_path / "web.JSON").write_text(json.dumps({"service": {"name": "web"}}))
    assert run("services", "register", str(tmp_path / "web.JSON")).status == 0


def test_embedded_checks_are_replaced_only_by_a_file_or_a_check_flag(run, api, files):
    for args in files(WEB % ""), ["-name=web", "-check-tcp=a:1"], ["-name=web"]:
        run("services", "register", *args)
    replacing = f"{REGISTER}?replace-existing-checks=embedded"
    assert api.paths() == [replacing, replacing, REGISTER]
