"""Every type that msgspec decodes goes through `prepare_type`, without which two threads can crash the process."""

import ast
import re
import subprocess
import sys

import pytest

from tests.repository.sources import PACKAGES, parse_file, python_files, relative
from tests.support.processes import ROOT

PLAIN_NAMES = {"dict", "list", "tuple", "str", "int", "bytes", "float", "bool", "object", "Any", "msgspec"}
RACE = """
import threading
import msgspec
from edgewater.protocol.decoding_types import prepare_type

def pause():
    '''Start a second decoder while msgspec is halfway through describing Outer.'''
    if not other.ident:
        other.start()
        other.join(0.2)
    return int

class Inner(msgspec.Struct):
    n: "pause()"

class Outer(msgspec.Struct):
    inner: Inner

def decode():
    print(msgspec.json.decode(b'{"inner": {"n": 7}}', type=prepare_type(Outer)).inner.n, end="")

other = threading.Thread(target=decode)
decode()
"""


def find_unprepared(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and re.fullmatch(r"msgspec\.(\w+\.decode|convert)", ast.unparse(node.func)):
            for kind in [*node.args[1:2], *(item.value for item in node.keywords if item.arg == "type")]:
                names = {name.id for name in ast.walk(kind) if isinstance(name, ast.Name)}
                if names - PLAIN_NAMES and not ast.unparse(kind).startswith("prepare_type("):
                    yield node.lineno


def test_product_prepares_every_type_that_it_decodes():
    files = python_files(*PACKAGES)
    assert not [f"{relative(path)}:{line}" for path in files for line in find_unprepared(parse_file(path))]


@pytest.mark.parametrize("text", ["msgspec.json.decode(x, type=list[Record])", "msgspec.convert(x, Record)"])
def test_an_unprepared_type_is_found(text):
    assert [*find_unprepared(ast.parse(text))] == [1]


def test_second_thread_waits_until_a_type_is_described():
    done = subprocess.run([sys.executable, "-c", RACE], capture_output=True, text=True, cwd=ROOT, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "77", "")
