"""The records of exported rows expire with those rows."""

from edgewater_server.alarms.exports.record_expiry import delete_expired_records
from lake.maintenance.scheduler import Maintenance
from tests.component.edgewater_server.alarms.exports.test_refusals import answer_with, run, start, take_received, write
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import restart
from tests.support.services.receivers import web_server
from tests.support.wait import until


def test_records_of_expired_rows_are_deleted_except_for_refusals(tmp_path):
    with web_server() as erp:
        stack = start(tmp_path, erp)
        write(stack, 9, 8)
        write(stack, 6, 2, 1)  # Retention keeps this file, although one of its rows has expired.
        answer_with(erp, 400)
        run(stack)
        assert take_received(erp) == [9, 8, 6, 2, 1]
        stack.process.close()
        assert any("expired" in step for step in list(iter(Maintenance(stack.lake, {"made": 5 * 86_400}).step, None)))

        stack.process = stack.start_service()
        stack.process.run_once()
        # The refusal stays, and so do the offer and the outcome of each row in the remaining file.
        until(lambda: stack.lake.snapshot().rows("edgewater_sent") == 7, what="the deletion")
        delete_expired_records(stack.lake, "made")
        assert stack.lake.snapshot().rows("edgewater_sent") == 7
        assert not stack.lake.snapshot().deletions.find_changes("edgewater_sent", 0)

        write(stack, 7, 0)
        restart(stack)
        assert "refused 1 exported row " in run(stack)
        assert take_received(erp) == [7, 0]
        stack.process.close()
