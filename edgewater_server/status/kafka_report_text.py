"""Format the cluster report as text: problems first, then the quorum, topics, shards, bridges and workers."""

from collections.abc import Sequence

from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text, format_table
from edgewater.text.units import format_duration

from .kafka_report_types import BridgeGroup, ClusterReport, ShardTableEntry, TopicEntry, WorkerGroup

CELL_CHARACTERS_MAX = 60
_RED = "31"
_BOLD = "1"


def format_cluster_report(
    document: ClusterReport, *, verbose: bool = False, colour: bool = False, width: int | None = None, now_s: float
) -> list[str]:
    """Return the report as lines of text. Ages are relative to `now_s`."""
    view = _ClusterReportWriter(colour, width)
    view.add_summary(document)
    view.add_quorum(document, now_s)
    view.add_topics(document["topics"])
    if verbose:
        view.add_partitions(document["topics"])
    view.add_shards(document["table"])
    view.add_bridges(document["bridges"], verbose)
    view.add_workers(document["workers"])
    return view.lines


class _ClusterReportWriter:
    def __init__(self, colour: bool, width: int | None) -> None:
        self.lines: list[str] = []
        self._colour = colour
        self._width = width

    def _colourize(self, text: str, colour: str) -> str:
        return f"\x1b[{colour}m{text}\x1b[0m" if self._colour else text

    def _add_table(self, title: str, names: Sequence[str], rows: Sequence[Sequence[object]], right: str) -> None:
        """Add a table. `right` has one letter for each column's alignment: `l` or `r`."""
        self.lines += ["", self._colourize(title, _BOLD)]
        cells = [list(names), *([escape_text(str(cell)) for cell in row] for row in rows)]
        text = format_table(
            cells,
            [letter == "r" for letter in right],
            width=self._width,
            whole=[letter == "r" for letter in right],
            cell_width_max=CELL_CHARACTERS_MAX,
        )
        self.lines += [f"  {line}" for line in text.lines]

    def add_summary(self, document: ClusterReport) -> None:
        nodes = document["nodes"]
        summary = f"{count_of(len(nodes), 'node')}: " + ", ".join(node["address"] for node in nodes)
        self.lines.append(escape_text(summary) + ("" if document["problems"] else "   all is well"))
        self.lines += [self._colourize(f"problem: {escape_text(text)}", _RED) for text in document["problems"]]

    def add_quorum(self, document: ClusterReport, now_s: float) -> None:
        quorum = document["quorum"]
        if quorum is None:
            self.lines += ["", "no quorum: the embedded log is one node, and replicates nothing"]
            return
        leader = quorum["leader"] if quorum["leader"] >= 0 else "none"
        rows = [
            (
                voter["id"],
                "leader" if voter["id"] == quorum["leader"] else "follower",
                voter["lag"],
                _format_ago(voter["caught_up_at"], now_s),
                _format_ago(voter["fetched_at"], now_s),
            )
            for voter in quorum["voters"]
        ]
        self._add_table(
            f"quorum: leader {leader}, epoch {quorum['epoch']}, "
            f"{count_of(quorum['high_watermark'], 'record')} of metadata",
            ("voter", "role", "lag", "caught up", "fetched"),
            rows,
            "rlrrr",
        )

    def add_topics(self, topics: Sequence[TopicEntry]) -> None:
        if not topics:
            self.lines += ["", "no Edgewater topics yet; the first bridge creates them"]
            return
        rows = [
            (
                topic["topic"],
                topic["partitions"],
                topic["replicas"],
                topic["in_sync_min"],
                " ".join(f"{'none' if node == '-1' else node}:{count}" for node, count in topic["leaders"].items()),
                len(topic["under_replicated"]),
                len(topic["unwritable"]),
                len(topic["offline"]),
            )
            for topic in topics
        ]
        self._add_table(
            "topics",
            (
                "topic",
                "partitions",
                "replicas",
                "in sync, at least",
                "leaders node:count",
                "under-replicated",
                "no writes",
                "no leader",
            ),
            rows,
            "lrrrlrrr",
        )

    def add_partitions(self, topics: Sequence[TopicEntry]) -> None:
        rows = [
            (
                f"{topic['topic']}/{state['partition']}",
                "none" if state["leader"] < 0 else state["leader"],
                " ".join(map(str, state["replicas"])),
                " ".join(map(str, state["in_sync"])),
            )
            for topic in topics
            for state in topic["states"]
        ]
        self._add_table("partitions", ("partition", "leader", "replicas", "in sync"), rows, "lrll")

    def add_shards(self, table: ShardTableEntry | None) -> None:
        if table is not None:
            rows = list(table["shards"].items())
            self._add_table(f"shard table {table['number']}", ("partition", "shards"), rows, "rr")

    def add_bridges(self, bridges: BridgeGroup | None, verbose: bool) -> None:
        if bridges is None:
            self.lines += ["", "no group of bridges: none has joined yet, or each has fixed shards"]
            return
        names = ("bridge", "host", "shards", *(("which",) if verbose else ()))
        rows = [
            (member["bridge"], member["host"], member["shards"], *((member["shard_ranges"],) if verbose else ()))
            for member in bridges["members"]
        ]
        self._add_table(f"bridges: {_format_group_state(bridges)}", names, rows, "llrl"[: len(names)])

    def add_workers(self, workers: Sequence[WorkerGroup]) -> None:
        for group in workers:
            rows = [
                (member["worker"], member["host"], " ".join(map(str, member["partitions"])) or "-")
                for member in group["members"]
            ]
            self._add_table(
                f"workers of {group['job']}: {_format_group_state(group)}",
                ("worker", "host", "partitions"),
                rows,
                "lll",
            )


def _format_group_state(group: BridgeGroup | WorkerGroup) -> str:
    count = len(group["members"])
    return f"{escape_text(group['state']).lower()}, {count_of(count, 'member')}"


def _format_ago(at_s: float | None, now_s: float) -> str:
    return "-" if at_s is None else f"{format_duration(now_s - at_s)} ago"
