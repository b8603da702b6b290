"""Compares what a case observed in the real runtime and in the sandbox."""

import re
from dataclasses import dataclass
from enum import Enum
from itertools import zip_longest
from os.path import commonprefix
from typing import NotRequired, TypedDict

from cases import Case

# The word itself, and not a part of a path or of a module's name.
SANDBOX = re.compile(r"(?<![\w/.-])sandbox(?![\w/-])", re.IGNORECASE)
EXCERPT_LENGTH = 240


class Observation(TypedDict):
    # The source that produced the value.
    label: str
    value: str
    # Present if the value is an exception: its message, and those of its causes.
    message: NotRequired[str]
    # Present if the program did not expect the exception: its traceback.
    unexpected: NotRequired[str]


@dataclass(frozen=True)
class Failure:
    """A case gave no observations, because its deploy or its task failed."""

    stage: str
    message: str


Outcome = list[Observation] | Failure


class Kind(Enum):
    SAME = "same"
    REFUSED = "refused"
    DIFFERENT = "DIFFERENT"
    # The program is at fault: it fails in the real runtime.
    BROKEN = "BROKEN"


@dataclass(frozen=True)
class Verdict:
    kind: Kind
    details: tuple[str, ...] = ()


def _check_real(real: Outcome) -> Verdict:
    """A program that fails in both runtimes would otherwise pass."""
    if isinstance(real, Failure):
        return Verdict(Kind.BROKEN, (real.message,))
    if not real:
        return Verdict(Kind.BROKEN, ("the case observes nothing",))

    errors = tuple(f"{it['label']}\n{it['unexpected']}" for it in real if "unexpected" in it)
    return Verdict(Kind.BROKEN if errors else Kind.SAME, errors)


def compare(case: Case, real: Outcome, hosted: Outcome) -> Verdict:
    soundness = _check_real(real)
    if isinstance(real, Failure) or soundness.kind is Kind.BROKEN:
        return soundness

    if isinstance(hosted, Failure):
        detail = f"the {hosted.stage} failed: {hosted.message}"
        # Programs catch every exception, so a task fails only if its instance does.
        if hosted.stage == "deploy" and _is_allowed_refusal(case, hosted.message):
            return Verdict(Kind.REFUSED, (detail,))
        return Verdict(Kind.DIFFERENT, (detail,))

    differences = []
    refusals = []
    for expected, found in zip_longest(real, hosted):
        if expected and found and expected["value"] == found["value"]:
            continue

        if found and _is_allowed_refusal(case, found.get("message", "")):
            refusals.append(f"{(expected or found)['label']}\n{found['message']}")
        else:
            differences.append(_describe(expected, found))

        # An exception has ended the case, so the remaining observations are missing.
        if not found or (found is hosted[-1] and "unexpected" in found):
            break

    if differences:
        return Verdict(Kind.DIFFERENT, (*differences, *refusals))
    if refusals:
        return Verdict(Kind.REFUSED, tuple(refusals))
    return Verdict(Kind.SAME)


def _is_allowed_refusal(case: Case, message: str) -> bool:
    allowed = case.allowed_refusal
    return bool(allowed and allowed.cause in message and SANDBOX.search(message))


def _describe(expected: Observation | None, found: Observation | None) -> str:
    either = expected or found
    assert either
    real = expected["value"] if expected else "(nothing)"
    hosted = found["value"] if found else "(nothing)"

    # Long values are shown from just before the place where they differ.
    start = max(0, len(commonprefix([real, hosted])) - EXCERPT_LENGTH // 2)
    excerpt = slice(start, start + EXCERPT_LENGTH)
    lines = [either["label"], f"real:    {real[excerpt]}", f"sandbox: {hosted[excerpt]}"]
    if found and "message" in found:
        lines.append(found.get("unexpected") or found["message"])
    return "\n".join(lines)
