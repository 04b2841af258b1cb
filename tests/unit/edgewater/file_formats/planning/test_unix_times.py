"""Unix times are neither dates that another column divides, nor dates with an hour."""

import pytest

from edgewater.file_formats import FileOptions, plan_file


@pytest.mark.parametrize("first_s", [1_772_438_400, 2_003_121_408])
def test_unix_times_of_several_devices_are_read_without_a_question(tmp_path, first_s):
    rows = [f"{first_s + 900 * n},room-{room},{35 + (7 * n + room) % 30}\n" for n in range(200) for room in range(3)]
    path = tmp_path / "rooms.csv"
    path.write_text("time,room,humidity\n" + "".join(rows))
    plan = plan_file(path, FileOptions(device_column="room", accept=("times",)))
    assert (plan.time.unit, plan.first_us) == ("s", first_s * 10**6)
