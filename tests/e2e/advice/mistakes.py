"""The mistakes that everybody makes at first, with their fixes, and the rows that must come of each message.

Senders number their messages. The truth is computed from those numbers, and never read from the product.
"""

import json
import time
from base64 import b64encode
from collections import Counter
from datetime import UTC, datetime
from enum import Enum, auto
from textwrap import dedent

import msgspec

from tests.e2e.advice.project import DEVICE
from tests.support.wait import until

FIRST_MESSAGES = 5


def kwh(number):
    return number * number + 0.5


class Stage(Enum):
    WORKING = auto()
    """Only for what works at first, and is then edited."""
    WRONG = auto()
    FIXED = auto()


class Case:
    """A mapping, job or export with a sender of its own. `versions` has the text that differs between its stages."""

    symptom = "dead letter"
    """A pattern for what the warning must mention."""
    needs_command = True
    """False if the missing rows arrive by themselves after the fix."""

    def __init__(self, name, wrong, fixed, working=None):
        self.name = name
        self.versions = {Stage.WORKING: working, Stage.WRONG: wrong, Stage.FIXED: fixed}
        self.stage = Stage.WRONG if working is None else Stage.WORKING
        self.sent_count = 0
        self.times_s = {}
        """The sender's clock at each message. Its whole seconds differ from any time of receipt."""

    @property
    def version(self):
        return self.versions[self.stage]

    def make_files(self, project):
        return {}

    def make_settings(self, project):
        raise NotImplementedError

    def send_message(self, project, number):
        raise NotImplementedError

    def read_rows(self, project):
        raise NotImplementedError

    def expect_rows(self, number):
        return [(number, kwh(number))]

    def go_on_unaware(self, project):
        """Do what the user does between the warning and the fix."""

    def send(self, project, count=1):
        for _ in range(count):
            self.times_s[self.sent_count] = int(time.time())
            self.send_message(project, self.sent_count)
            self.sent_count += 1

    def has_any_message(self, project, first_number):
        """Return True if all rows of one message have arrived, among the messages from `first_number` on."""
        rows = set(self.read_rows(project))
        return any(rows.issuperset(self.expect_rows(number)) for number in range(first_number, self.sent_count))

    def describe_difference(self, project):
        """Return how the table or receiver differs from the truth, or "" if it does not."""
        truth = Counter(row for number in range(self.sent_count) for row in self.expect_rows(number))
        rows = Counter(self.read_rows(project))
        if rows == truth:
            return ""
        return f"of {truth.total()} rows, these are missing: {truth - rows}, and these are surplus: {rows - truth}"


class MqttMapping(Case):
    def make_settings(self, project):
        return f'[[mappings]]\nname = "{self.name}"\ntopic = "{self.name}"\nprefix = "{self.name}"\n{self.version}'

    def make_payload(self, number):
        return json.dumps({"sn": DEVICE, "kwh": kwh(number)})

    def send_message(self, project, number):
        project.publish(self.name, self.make_payload(number))

    def read_rows(self, project):
        return project.query(f"SELECT device, value FROM readings WHERE name = '{self.name}.kwh'")

    def expect_rows(self, number):
        return [(DEVICE, kwh(number))]


class UnreadableTime(MqttMapping):
    """The wrong device hides a second mistake, so the first replay must not store the rows at their time of receipt."""

    def make_payload(self, number):
        measured_at = datetime.fromtimestamp(self.times_s[number], UTC)
        return json.dumps({"sn": DEVICE, "kwh": kwh(number), "at": f"{measured_at:%d.%m.%Y %H:%M:%S}"})

    def read_rows(self, project):
        return project.query(f"SELECT epoch(ts), value FROM readings WHERE name = '{self.name}.kwh'")

    def expect_rows(self, number):
        return [(self.times_s[number], kwh(number))]

    def go_on_unaware(self, project):
        letters = f"SELECT 1 FROM dead_letters WHERE topic = '{self.name}'"
        until(lambda: len(project.query(letters)) == self.sent_count, what="all dead letters")
        self.versions[Stage.WRONG] = self.version.replace("serial", "sn")
        project.save()

        command = until(lambda: project.read_status().find_command(self.name), what="the advice")
        exit_status, output = project.run(command)
        assert (exit_status, "time_format" in output) == (1, True), output
        assert self.read_rows(project) == []


class UnstorableValue(MqttMapping):
    """Each message has a number, which is stored at once, and a binary value, which the mapping must name."""

    def make_payload(self, number):
        return msgspec.msgpack.encode({"kwh": kwh(number), "card": self._make_card(number)})

    def read_rows(self, project):
        texts = project.query(f"SELECT device, value FROM readings_text WHERE name = '{self.name}.card'")
        return super().read_rows(project) + texts

    def expect_rows(self, number):
        return [(DEVICE, kwh(number)), (DEVICE, b64encode(self._make_card(number)).decode())]

    def _make_card(self, number):
        return b"\xff\xfe" + number.to_bytes(2)


class HttpMapping(Case):
    @property
    def token(self):
        return f"token-of-the-mapping-{self.name}"

    def make_files(self, project):
        return {f"{self.name}.token": self.token}

    def make_settings(self, project):
        token_file = project.folder / f"{self.name}.token"
        return f'[[mappings]]\nname = "{self.name}"\nhttp_token = "file:{token_file}"\n{self.version}'

    def post(self, project, body):
        """Return True if the whole request was accepted."""
        status = project.post(self.token, "/data", body)
        assert status in (204, 400)
        return status == 204


class TimedLines(HttpMapping):
    def find_time_ms(self, number):
        """Messages of one second need times of their own, because a point keeps only its last value."""
        return 1000 * self.times_s[number] + number

    def make_line(self, number, tags="", extra_kwh=0):
        return f"{self.name},host={DEVICE}{tags} kwh={kwh(number) + extra_kwh} {self.find_time_ms(number)}000000\n"

    def send_message(self, project, number):
        self.post(project, self.make_line(number))

    def read_rows(self, project):
        return project.query(f"SELECT epoch_ms(ts), value FROM readings WHERE starts_with(name, '{self.name}.')")

    def expect_rows(self, number):
        return [(self.find_time_ms(number), kwh(number))]


class ResentRequests(TimedLines):
    """One of each request's two lines lacks the tag. The sender repeats a request until all of it is accepted."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._rejected_bodies = []

    def send_message(self, project, number):
        new_body = self.make_line(number) + self.make_line(number, tags=f",room={DEVICE}", extra_kwh=1)
        bodies = [new_body, *self._rejected_bodies]
        self._rejected_bodies = [body for body in bodies if not self.post(project, body)]

    def expect_rows(self, number):
        return [(self.find_time_ms(number), kwh(number)), (self.find_time_ms(number), kwh(number) + 1)]


class ConstantBody(HttpMapping):
    """Each request is a new press of a button, although it equals those before."""

    def __init__(self, name, wrong, fixed, body):
        super().__init__(name, wrong, fixed)
        self._body = body

    def send_message(self, project, number):
        self.post(project, self._body)

    def read_rows(self, project):
        return project.query(f"SELECT device, value FROM readings WHERE name = '{self.name}.pressed'")

    def expect_rows(self, number):
        return [(DEVICE, 1.0)]


class StreamReader(Case):
    """A job or an export, which reads a stream that a correct mapping fills."""

    @property
    def stream(self):
        return f"{self.name}_input"

    def make_settings(self, project):
        return dedent(f"""
            [[mappings]]
            name = "{self.stream}"
            topic = "{self.stream}"
            stream = "{self.stream}"
            device = "{DEVICE}"
            columns = {{ number = "int64", kwh = "float64" }}
        """)

    def send_message(self, project, number):
        project.publish(self.stream, json.dumps({"number": number, "kwh": kwh(number)}))


class Job(StreamReader):
    code = ""
    """The job's file after its first lines, with the placeholders NAME, STREAM and VERSION."""

    def make_files(self, project):
        code = dedent(self.code).replace("NAME", self.name).replace("STREAM", self.stream)
        head = f'from edgewater import Job\n\njob = Job("{self.name}")\n'
        return {f"{self.name}.py": head + code.replace("VERSION", self.version)}

    def read_rows(self, project):
        return project.query(f"SELECT number, kwh FROM {self.name}")


class StatelessStep(Job):
    code = """
        @job.step(stream="STREAM", table="NAME")
        def copy(rows):
            return [{"ts": row["ts"], "number": row["number"], "kwh": VERSION} for row in rows.to_pylist()]
    """


class StoredStep(Job):
    code = """
        @job.step(stream="STREAM", table="NAME", stored=True)
        def copy(rows):
            return rows.select(["ts", "device", "number"]).append_column("kwh", VERSION)
    """


class KeyedStep(Job):
    code = """
        @job.step(stream="STREAM", table="NAME", key="device", state={"last": 0.0})
        def subtract(row, state):
            used, state["last"] = VERSION - state["last"], row["kwh"]
            return {"number": row["number"], "kwh": used}
    """

    def expect_rows(self, number):
        previous = kwh(number - 1) if number else 0.0
        return [(number, kwh(number) - previous)]


class PricedStep(Job):
    """A changed price makes the step recompute the past while it has a typing error."""

    code = """
        job.sql("NAME_rows", "SELECT ts, device, number, kwh, price FROM STREAM JOIN prices ON tariff = number % 2")

        @job.step(stream="NAME_rows", table="NAME", key="device", state={})
        def bill(row, state):
            return {"number": row["number"], "cost": VERSION * row["price"]}
    """
    prices = (2, 3)

    def load_prices(self, project):
        (project.folder / "prices.csv").write_text("tariff,price\n0,{}\n1,{}\n".format(*self.prices))
        exit_status, output = project.run("edgewater lake load prices prices.csv --replace")
        assert exit_status == 0, output
        return output

    def send_message(self, project, number):
        if number == 0:
            self.load_prices(project)
        super().send_message(project, number)

    def read_rows(self, project):
        return project.query(f"SELECT number, cost FROM {self.name}")

    def expect_rows(self, number):
        return [(number, kwh(number) * self.prices[number % 2])]

    def go_on_unaware(self, project):
        earlier_rows = set(self.read_rows(project))
        self.prices = (2, 7)
        output = self.load_prices(project)
        assert self.name in output, f"`lake load` does not name the job that it makes recompute: {output}"
        until(lambda: not earlier_rows.issubset(self.read_rows(project)), what="the recomputation")


class StoredQuery(Job):
    code = 'job.sql("NAME", "SELECT ts, device, number, VERSION AS kwh FROM STREAM", stored=True)'
    symptom = "energy"
    needs_command = False


class FinalQuery(StoredQuery):
    code = 'job.sql("NAME", "SELECT ts, device, number, VERSION AS kwh FROM STREAM", final="5 s")'

    def read_rows(self, project):
        # A busy machine may take longer than the grace period to bring a message to the log.
        return super().read_rows(project) + project.query(f"SELECT number, kwh FROM {self.name}_late")


class Export(StreamReader):
    """A version has the further keys of `[[results]]`, and then the receiver."""

    def __init__(self, name, wrong, fixed, *, symptom, needs_command):
        super().__init__(name, wrong, fixed)
        self.symptom = symptom
        self.needs_command = needs_command

    def make_settings(self, project):
        export = f'[[results]]\ntable = "{self.stream}"\nto = "{self.name}"\n{self.make_receiver(project)}'
        return super().make_settings(project) + export

    def make_receiver(self, project):
        return self.version.replace("NAME", self.name).replace("ERP", project.erp.url)

    def read_rows(self, project):
        return list(project.erp.orders[self.name])


class PythonExport(Export):
    def make_receiver(self, project):
        return f'[to.{self.name}]\npython = "{self.name}.py:store"'

    def make_files(self, project):
        code = f"""
            import json

            def store(messages):
                orders = [[message["row"]["number"], message["row"]["{self.version}"]] for message in messages]
                with open({str(project.folder / "orders.jsonl")!r}, "a") as file:
                    file.writelines(json.dumps(order) + "\\n" for order in orders)
        """
        return {f"{self.name}.py": dedent(code)}

    def read_rows(self, project):
        path = project.folder / "orders.jsonl"
        text = path.read_text() if path.exists() else ""
        return [tuple(json.loads(line)) for line in text.splitlines(keepends=True) if line.endswith("\n")]


class ValidEdit(Job):
    """The edit adds a column to new results, and the old ones stay without it."""

    code = """
        @job.step(stream="STREAM", table="NAME", key="device", state={})
        def copy(row, state):
            return {"number": row["number"], "kwh": row["kwh"], VERSION}
    """

    def is_applied(self, project):
        return bool(project.query(f"SELECT 1 FROM {self.name} WHERE wh = 1000 * kwh"))


class RareJunk(MqttMapping):
    def send_among_good_messages(self, project):
        self.sent_count = 999
        payloads = [self.make_payload(number) for number in range(self.sent_count)]
        project.publish(self.name, *payloads[:500], '{"sn": "met', *payloads[500:])


class JunkMessages(MqttMapping):
    """The first messages are cut off, so that no fix can store them."""

    def make_payload(self, number):
        payload = super().make_payload(number)
        return payload[:10] if number < FIRST_MESSAGES else payload

    def expect_rows(self, number):
        return [] if number < FIRST_MESSAGES else super().expect_rows(number)


class JunkOrders(Export):
    """The first orders are negative, so that the receiver is right to refuse them."""

    def send_message(self, project, number):
        amount = -1.0 if number < FIRST_MESSAGES else kwh(number)
        project.publish(self.stream, json.dumps({"number": number, "kwh": amount}))

    def expect_rows(self, number):
        return [] if number < FIRST_MESSAGES else super().expect_rows(number)


def _webhook(path="orders", form='number = "{number}", kwh = "{kwh}"', where="true"):
    receiver = f'where = "{where}"\n[to.NAME]\nhttp = "ERP/{path}/NAME"'
    return f"{receiver}\njson = {{ {form} }}" if form else receiver


def make_mistakes():
    by_serial, by_sn = 'device = "{field:serial}"', 'device = "{field:sn}"'
    timed = '\ntime = "at"'
    binary = f'device = "{DEVICE}"\nformat = "msgpack"'
    by_room, by_host = (f'format = "influx"\ndevice = "{{field:tags.{tag}}}"' for tag in ("room", "host"))
    button = '\nprefix = "constant_webhook"'
    press = json.dumps({"sn": DEVICE, "pressed": 1})
    misspelled, spelled = 'row["kw"]', 'row["kwh"]'

    return [
        MqttMapping("wrong_device", by_serial, by_sn),
        UnreadableTime("unreadable_time", by_serial + timed, by_sn + timed + '\ntime_format = "%d.%m.%Y %H:%M:%S"'),
        MqttMapping("wrong_format", by_sn + '\nformat = "msgpack"', by_sn),
        UnstorableValue("unstorable_value", binary, binary + '\nnames = { card = "card" }'),
        TimedLines("timed_lines", by_room, by_host),
        ConstantBody("untimed_lines", by_room, by_host, f"untimed_lines,host={DEVICE} pressed=1"),
        ResentRequests("resent_requests", by_room, by_host),
        ConstantBody("constant_webhook", by_serial + button, by_sn + button, press),
        StatelessStep("stateless_step", misspelled, spelled),
        StoredStep("stored_step", 'rows["kw"]', 'rows["kwh"]'),
        KeyedStep("keyed_step", misspelled, spelled),
        StatelessStep("wrong_type", "f\"{row['kwh']} kWh\"", spelled, working=spelled),
        PricedStep("changed_price", misspelled, spelled, working=spelled),
        StoredQuery("stored_query", "energy", "kwh"),
        FinalQuery("final_query", "energy", "kwh"),
        Export("bad_request", _webhook(form=""), _webhook(), symptom=r"\b400\b", needs_command=True),
        Export(
            "missing_field", _webhook(form='number = "{number}"'), _webhook(), symptom=r"\b422\b", needs_command=True
        ),
        Export("wrong_path", _webhook(path="order"), _webhook(), symptom=r"\b404\b", needs_command=False),
        PythonExport("python_export", "kw", "kwh", symptom="KeyError", needs_command=False),
        Export("export_filter", _webhook(where="energy > 0"), _webhook(), symptom="energy", needs_command=False),
    ]


def make_hopeless_cases():
    by_sn = 'device = "{field:sn}"'
    return [
        JunkMessages("junk_messages", by_sn, by_sn),
        JunkOrders("junk_orders", _webhook(), _webhook(), symptom=r"\b422\b", needs_command=True),
    ]


def make_valid_edit():
    edited = '"wh": 1000 * row["kwh"]'
    return ValidEdit("valid_edit", edited, edited, working="")


def make_rare_junk():
    return RareJunk("rare_junk", 'device = "{field:sn}"', 'device = "{field:sn}"')
