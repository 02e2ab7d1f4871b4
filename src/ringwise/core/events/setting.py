"""Redis's `notify-keyspace-events`: a letter for each class of events that is published, and for each kind of channel."""

from __future__ import annotations

from ringwise.core.cluster.document import Document

BY_KEY, BY_EVENT = "K", "E"  # the channels `__keyspace@0__:key` and `__keyevent@0__:event`
_ALL, _IN_ALL, _OTHERS = "A", "g$lshzxetd", "nKEm"


def letters_in(setting: str) -> frozenset[str]:
    return frozenset(setting.replace(_ALL, _IN_ALL))


def normalized(text: str) -> str | None:
    """Returns a value of `notify-keyspace-events` as CONFIG GET shows it in Redis, or None if `text` has an unknown letter."""
    letters = letters_in(text)
    setting = "".join([each for each in _IN_ALL + _OTHERS if each in letters])
    return setting.replace(_IN_ALL, _ALL) if len(setting) == len(letters) else None


def published_by(document: Document | None) -> frozenset[str]:
    """Returns the letters of `notify-keyspace-events` in the document. The set is empty if nothing would be published,
    because the letters select no class of events, or no kind of channel.
    """
    letters = letters_in(document.key_events if document else "")
    channels = {BY_KEY, BY_EVENT}
    return letters if letters & channels and letters - channels else frozenset()


def with_key_events(document: Document, setting: str) -> Document | None:
    """Returns the next document, with this setting, or None if the document has it already."""
    if document.key_events == setting:
        return None
    return document.successor(key_events=setting)
