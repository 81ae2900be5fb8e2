"""The first code of kubeboot.pyz: unpack what it holds for this interpreter, once, and run it.

Extension modules can only be loaded from real files. An interpreter that the file has no wheels for is
replaced by another one. Every Python can parse this module; the modules that it imports need 3.6.
"""

import sys

USER_INTERRUPT = 130
UNFIT_MACHINE = 3


def main():  # noqa: ANN201
    """Run the command line of the kubeboot that is in this file."""
    if sys.version_info < (3, 6):  # noqa: UP036
        _fail("kubeboot needs Python 3.11 or newer", "run it with a newer Python", UNFIT_MACHINE)
    try:
        directory = _prepare()
    except KeyboardInterrupt:
        _fail("interrupted", "run the same command again", USER_INTERRUPT)
    sys.path[:] = [directory] + [path for path in sys.path[1:] if not path.endswith("-packages")]
    from kubeboot.cli.main import run

    run()


def _prepare():  # noqa: ANN202
    """The directory with the packages for this interpreter."""
    from packagelib import hide_arguments

    hide_arguments.blank()  # what follows takes a moment, and secrets must not be visible meanwhile
    from packagelib import contents, interpreter

    tag = interpreter.fitting_tag(contents.TAGS, contents.GLIBC)
    if interpreter.started_as(interpreter.PROBE):
        interpreter.answer_probe(tag)
    if tag is None:
        from packagelib import restart

        restart.with_another_interpreter(contents.TAGS)
        from packagelib import advice

        problem, hint = advice.for_this_machine(contents.TAGS, contents.GLIBC)
        _fail(problem, hint, UNFIT_MACHINE)
    from packagelib import unpack

    try:
        return unpack.place(contents.ID, tag)
    except OSError as error:
        problem = "%s: %s" % (error.filename or "cannot unpack", (error.strerror or "").lower())  # noqa: UP031
        _fail(problem, "set KUBEBOOT_CACHE to a private directory with 60 MB of free space", 1)


def _fail(problem, hint, code):  # noqa: ANN001, ANN202
    """End as kubeboot's own errors do."""
    reason = {1: "KB_FAILED", UNFIT_MACHINE: "KB_PREFLIGHT", USER_INTERRUPT: "KB_INTERRUPTED"}[code]
    sys.stderr.write("error: %s\n\nhint: %s\nexit %d, reason %s\n" % (problem, hint, code, reason))  # noqa: UP031
    sys.exit(code)


if __name__ == "__main__":
    main()
