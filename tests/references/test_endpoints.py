from pathlib import Path

from svcmesh.api.common.permissions import AccessCheck
from tests.references.endpoints import declared_permission, descriptions, reference
from tests.svcmesh.api.client import all_endpoints

PAGE = Path(__file__).parents[2] / "docs/reference/endpoints.md"
ENDPOINTS, DESCRIBED = all_endpoints(), descriptions()


def test_endpoint_page_is_up_to_date() -> None:
    assert PAGE.read_text() == reference(), "run `make docs`"


def test_every_route_has_a_purpose_and_a_permission() -> None:
    assert set(ENDPOINTS) - set(DESCRIBED) == set(), "add it to tests/references/endpoints.txt"
    for route, endpoint in ENDPOINTS.items():
        for one in DESCRIBED[route]:
            assert one.permission or declared_permission(endpoint.permission), route


def test_descriptions_do_not_override_a_declared_permission() -> None:
    for route, endpoint in ENDPOINTS.items():
        if isinstance(endpoint.permission.check, AccessCheck):
            assert not any(one.permission for one in DESCRIBED.get(route, ())), route


def test_every_description_belongs_to_a_route() -> None:
    assert set(DESCRIBED) - set(ENDPOINTS) == set()
