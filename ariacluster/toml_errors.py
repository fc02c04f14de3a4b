"""Explain a syntax error in a TOML file in our own words. No text quotes the file, which may have a password."""

from tomllib import TOMLDecodeError

BACKSLASH_ADVICE = (
    "Between double quotes, a backslash starts an escape sequence. "
    r"Put a Windows path in single quotes: 'D:\Downloads'."
)

_OPEN_QUOTE = "A text has no closing quote, or has a control character."
_OPEN_SINGLE_QUOTE = 'Expected "\'"'

_ADVICE = {
    ("Invalid hex", "Unescaped", "Escaped character"): BACKSLASH_ADVICE,
    ("Unterminated", "Illegal character", "Found invalid character", _OPEN_SINGLE_QUOTE): _OPEN_QUOTE,
    ("Cannot", "Duplicate"): "This setting is set twice. Remove one of the two.",
    ("Unclosed",): "A list or table lacks a comma or its closing bracket, here or in the line above.",
    ("Invalid value", "Invalid date", "Expected newline"): (
        'The value must be a number, true, false, a text in quotes ("nas"), or a list (["nas", "pi"]).'
    ),
}
"""The advice by the beginnings of tomllib's messages."""


def explain_syntax_error(error: TOMLDecodeError) -> str:
    """Return the line of the mistake and what to do, as in `line 3: This setting is set twice. …`."""
    # The parser looks for a closing single quote up to the end of the file, and reports that place.
    position = error.doc.rfind("'") if error.msg == _OPEN_SINGLE_QUOTE else error.pos
    number = error.doc.count("\n", 0, min(position, len(error.doc.rstrip()))) + 1
    matching = (advice for beginnings, advice in _ADVICE.items() if error.msg.startswith(beginnings))
    advice = next(matching, 'Write one setting per line, such as name = "nas", and start a comment with #.')
    if advice == _OPEN_QUOTE and '\\"' in error.doc.split("\n")[number - 1]:
        advice = BACKSLASH_ADVICE  # In "D:\", the backslash hides the closing quote.
    return f"line {number}: {advice}"
