"""How this program was started, so that a child can start from the same release and settings."""

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class Program(NamedTuple):
    arguments: list[str]
    directory: str
    environment: dict[str, str]


def _find() -> Program | None:
    """Resolve the paths now, because a deployment may switch a symbolic link. An interactive session has no program."""
    arguments = list(sys.orig_argv)
    index, kind = _find_code(arguments)
    main_file = getattr(sys.modules.get("__main__"), "__file__", None)
    if not sys.executable or not kind:
        return None

    # The program may have changed its directory. Python has made these paths absolute before that.
    directory = os.getcwd()
    if kind == "module" and main_file:
        directory = _directory_of_module(main_file) or directory
    if kind == "script":
        script = arguments[index]
        main_file = main_file or ""  # sitecustomize may import this module before the script runs
        path = main_file if script.endswith("__main__.py") else main_file.removesuffix("/__main__.py")  # a zip file or a folder
        if not os.path.isabs(script) and path.endswith("/" + script):
            directory = path.removesuffix(script)
        arguments[index] = os.path.realpath(os.path.join(directory, script))

    # The interpreter itself is a link out of its virtual environment.
    folder, name = os.path.split(sys.executable)
    arguments[0] = os.path.join(os.path.realpath(folder), name)

    environment = _first_environment()
    if search_path := environment.get("PYTHONPATH"):
        entries = [os.path.realpath(entry) if os.path.isabs(entry) else entry for entry in search_path.split(os.pathsep)]
        environment["PYTHONPATH"] = os.pathsep.join(entries)
    return Program(arguments, directory, environment)


def _find_code(arguments: list[str]) -> tuple[int, str]:
    """Return the index of the first argument after the interpreter's options, and whether it is a script, a module or a command."""
    index = 1
    while index < len(arguments) and arguments[index] != "-":
        argument = arguments[index]
        if not argument.startswith("-"):
            return index, "script"
        if option := re.match(r"-[^-WXcm]*([cm])", argument):
            return index, "module" if option[1] == "m" else "command"

        takes_value = re.fullmatch(r"-[^-WX]*[WX]|--check-hash-based-pycs", argument)
        index += 2 if takes_value else 1
    return index, ""


def _directory_of_module(main_file: str) -> str | None:
    """Return the directory in which `python -m` has found the main module, unless that is installed."""
    spec = getattr(sys.modules["__main__"], "__spec__", None)
    if spec is None:
        return None

    root = str(Path(main_file).parents[spec.name.count(".")])
    is_working_directory = sys.path[:1] == [root] and not getattr(sys.flags, "safe_path", sys.flags.isolated)
    return root if is_working_directory else None


def _first_environment() -> dict[str, str]:
    """Return the environment before the program has changed it, as dotenv does. Only Linux keeps that."""
    with suppress(OSError, ValueError):  # setproctitle overwrites it
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).removesuffix("\0").split("\0")
        return dict(entry.split("=", 1) for entry in entries)
    return dict(os.environ)


program: Program | None = None
with suppress(OSError, IndexError):  # the directory is gone, or another program has embedded Python
    program = _find()
