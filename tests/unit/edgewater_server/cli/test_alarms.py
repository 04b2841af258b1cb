"""The subcommand names of `edgewater alarms`."""

from __future__ import annotations

from edgewater.cli.dispatch import command_parser


def test_confirm_is_a_hidden_alias_of_ack() -> None:
    parser = command_parser("alarms")
    ack, confirm = (parser.parse_args([name, "17", "--note", "on my way"]) for name in ("ack", "confirm"))
    assert (confirm.run, confirm.number, confirm.note) == (ack.run, 17, "on my way")
    assert "ack" in parser.subcommands
    assert "confirm" not in parser.subcommands
    assert "confirm" not in parser.format_help()
