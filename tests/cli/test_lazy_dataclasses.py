"""A dataclass behaves the same if its methods are compiled at their first call."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.runner import TOP

ENABLE = "from kubeboot.cli import lazy_dataclasses; lazy_dataclasses.enable()"
USE_ALL = """
import dataclasses, inspect, re, sys
import kubeboot.operations.setup.init

def show(call):
    try:
        result = repr(call())
    except Exception as error:
        result = repr(error)
    print(re.sub("0x[0-9a-f]+", "", result))

@dataclasses.dataclass
class OfLibrary:
    size: int = 1

print(inspect.signature(OfLibrary))
modules = [module for name, module in sorted(sys.modules.items()) if name.startswith("kubeboot.")]
classes = (each for module in modules for each in vars(module).values() if isinstance(each, type))
for cls in dict.fromkeys(filter(dataclasses.is_dataclass, classes)):
    def make(text="a"):
        return cls(**{field.name: text for field in dataclasses.fields(cls)})

    show(cls)
    show(make)
    show(lambda: (make() == dataclasses.replace(make()), make() == make("b"), len({make(), make()})))
    show(lambda: setattr(make(), dataclasses.fields(cls)[0].name, "b"))
"""
COUNT_COMPILED = """
import sys
compiled = []
sys.addaudithook(lambda event, args: event == "compile" and compiled.append(args[0]))
from kubeboot.engine import events
print(sum(b"def __eq__(self,other)" in source for source in compiled))
"""


def output(*lines: str) -> list[str]:
    argv = (sys.executable, "-c", "\n".join(lines))
    return subprocess.check_output(argv, cwd=TOP, env={"PYTHONHASHSEED": "0"}, text=True).splitlines()


@pytest.mark.slow
def test_all_dataclasses_of_init_give_the_same_results_and_errors() -> None:
    expected = output(USE_ALL)
    assert expected.count("(True, False, 1)") > 400
    assert output(ENABLE, USE_ALL) == expected


def test_an_import_compiles_no_unused_method() -> None:
    assert output(ENABLE, COUNT_COMPILED) == ["0"] != output(COUNT_COMPILED)
