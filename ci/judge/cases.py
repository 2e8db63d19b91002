"""Cases of a judge, run one after the other: each is a function `case_NAME`, and fails by raising."""

import time


def run_cases(title, cases, only, subject):
    """Gives `subject` to each case, or to those named in `only`. Returns the exit code."""
    if unknown := set(only or ()) - {case.__name__.removeprefix("case_") for case in cases}:
        raise SystemExit(f"{title}: unknown cases: {', '.join(sorted(unknown))}")
    failed = []
    for case in cases:
        name = case.__name__.removeprefix("case_")
        if only and name not in only:
            continue
        began = time.monotonic()
        try:
            case(subject)
            print(f"pass  {name} in {time.monotonic() - began:.1f} s", flush=True)
        except Exception as error:  # pylint: disable=broad-exception-caught
            failed.append(name)
            print(f"FAIL  {name}: {type(error).__name__} {error}", flush=True)
    print(f"{title}: {'FAILED in ' + ', '.join(failed) if failed else 'every case holds'}")
    return 1 if failed else 0
