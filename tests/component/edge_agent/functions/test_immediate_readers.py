"""`on_stream(..., immediate=True)` gets each row once, without the spool and without more batches for it."""

SOURCE = "@on_topic('in', stream='raw')\ndef source(message): return {'value': int(message.payload)}\n"


def reader(name, *, immediate):
    return (
        f"@on_stream('raw', stream={name + '_out'!r}, immediate={immediate})\ndef {name}(rows):\n"
        f"    with open(pathlib.Path(__file__).with_name({name!r}), 'a') as file:\n"
        "        file.writelines(f'{row[\"value\"]}\\n' for row in rows)\n"
    )


def read_seen(device, name):
    path = device.folder / name
    return [int(line) for line in path.read_text().splitlines()] if path.exists() else []


def wait_until_source_copies(device):
    device.wait(lambda: any(function.immediate_streams for function in device.supervisor.functions))


def test_immediate_reader_gets_each_row_once_before_the_one_batch_that_is_spooled(device):
    device.start(SOURCE, reader("valve", immediate=True), reader("logger", immediate=False))
    wait_until_source_copies(device)
    for number in range(5):
        device.publish(number)
        device.wait(lambda number=number: number in read_seen(device, "valve"))
    assert (device.values, read_seen(device, "logger")) == ([], [])
    device.reload(SOURCE + "# This flushes the rows.\n")
    device.wait(lambda: read_seen(device, "logger") == [0, 1, 2, 3, 4])
    device.publish(5)
    device.wait(lambda: 5 in read_seen(device, "valve"))
    assert read_seen(device, "valve") == [0, 1, 2, 3, 4, 5]
    assert len(device.versions) == 1


def test_reader_that_becomes_immediate_misses_no_buffered_row(device):
    device.start(SOURCE, reader("valve", immediate=False))
    device.publish(1)
    device.wait(lambda: device.supervisor.functions[0].buffered_rows)
    device.reload(reader("valve", immediate=True), file=1)
    wait_until_source_copies(device)
    device.publish(2)
    device.wait(lambda: read_seen(device, "valve") == [1, 2])


FLOOD = (
    "@every(0.001, stream='raw')\ndef source():\n    return {'value': next(numbers), 'photo': os.urandom(300_000)}\n"
)


def test_full_spool_does_not_pause_the_producer_and_its_lost_rows_are_counted(device):
    device.spool_is_full = True
    device.start(FLOOD, reader("valve", immediate=True))
    device.wait(lambda: device.supervisor.losses.rows)
    seen = len(read_seen(device, "valve"))
    device.wait(lambda: len(read_seen(device, "valve")) > seen + 20)
    assert "keeps running for an immediate reader" in device.supervisor.problem
    assert len(device.values) == 8


def test_full_spool_pauses_the_producer_again_when_the_immediate_reader_is_removed(device):
    device.spool_is_full = True
    device.start(FLOOD, reader("valve", immediate=True))
    source = device.supervisor.functions[0]
    device.wait(lambda: source.report.lost)
    device.reload(reader("valve", immediate=False), file=1)
    calls = []

    def has_paused():
        if source.silent_since_s == device.clock.monotonic_s():
            calls.append(source.report.calls)
            device.clock.advance(0.001)
        return len(calls) > 2 and calls[-1] == calls[-2]

    device.wait(has_paused)
