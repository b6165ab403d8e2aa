import pytest

from svcmesh.client import InvalidResponseError
from svcmesh.client.feeds import read_coordinates, rtts_s


def coordinate(
    node: str, *vec: float, height: float = 0.0, shift: float = 0.0
) -> dict[str, object]:
    coord = {"Vec": list(vec), "Height": height, "Adjustment": shift, "Error": 1.5}
    return {"Node": node, "Segment": "", "Coord": coord}


def test_rtt_is_distance_plus_heights_and_adjustments() -> None:
    answer = [
        coordinate("n1", 0.0, 0.0, height=0.001),
        coordinate("n2", 0.003, 0.004, height=0.002, shift=0.0005),
    ]
    found = rtts_s("n1", read_coordinates(answer))
    assert found["n2"] == pytest.approx(0.0085)
    assert found["n1"] == 0.0


def test_adjustments_never_make_rtt_negative() -> None:
    answer = [coordinate("n1", 0.0), coordinate("n2", 0.001, shift=-1.0)]
    assert rtts_s("n1", read_coordinates(answer))["n2"] == pytest.approx(0.001)


def test_without_local_coordinate_only_local_node_has_an_rtt() -> None:
    assert rtts_s("n1", read_coordinates([coordinate("n2", 0.0)])) == {"n1": 0.0}


@pytest.mark.parametrize("answer", [None, 5, [{}], [{"Node": "n", "Coord": {"Vec": 3}}]])
def test_malformed_response_is_an_error(answer: object) -> None:
    with pytest.raises(InvalidResponseError):
        read_coordinates(answer)
