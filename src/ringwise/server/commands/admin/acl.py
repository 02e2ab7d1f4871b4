"""ACL: users and their rights (P5). They are in the topology document, so they are stored, and every member has them."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import TypeAlias

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.users import with_users
from ringwise.core.errors import Refused
from ringwise.server.access.categories import CATEGORIES
from ringwise.server.access.rights import DEFAULT_USER, Rights, default_rights, restricts_default, rights_of
from ringwise.server.access.rules import Account, Selector
from ringwise.server.access.users_file import accounts_in, checked_name
from ringwise.server.commands.admin.agreement import agree_once, tried_here
from ringwise.server.commands.redis_commands import GROUPS
from ringwise.server.commands.unsupported import SUBCOMMANDS
from ringwise.server.errors import SYNTAX, CommandError, printable, wrong_arity, wrong_options
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call, Command, CommandTable
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE
from ringwise.server.node_interface import document_of
from ringwise.wire.replies import Double, ReplyMap, Value

PASSWORD_BITS, PASSWORD_BITS_MAX = 256, 4096
LOG_SHOWN = 10
_UNKNOWN_NAME = "Unknown command or category name in ACL"

Changes: TypeAlias = Mapping[bytes, Account | None]  # by name. None removes the user


def whoami(call: Call) -> None:
    call.answer(call.client.login.rights.name)


def _all_rights(document: Document) -> list[Rights]:
    names = sorted({DEFAULT_USER, *document.users_by_name})
    return [rights for name in names if (rights := rights_of(document, name))]


def users(call: Call) -> None:
    call.answer([each.name for each in _all_rights(document_of(call.node))])


def list_(call: Call) -> None:
    call.answer(
        [b" ".join((b"user", each.name, *each.account.rules())) for each in _all_rights(document_of(call.node))]
    )


def getuser(call: Call) -> None:
    rights = rights_of(document_of(call.node), call.arguments[2])
    if rights is None:
        call.answer(None)
        return
    account = rights.account
    first, *others = map(_described, account.selectors)
    head: ReplyMap = {"flags": [*account.flags()], "passwords": [*account.hashes]}
    call.answer({**head, **first, "selectors": [*others], "databases": account.bucket_rule()})


def _described(selector: Selector) -> ReplyMap:
    keys = b" ".join(selector.key_rules())
    channels = b" ".join(selector.channel_rules())
    return {"commands": " ".join(selector.commands), "keys": keys, "channels": channels}


# -- changes


@planned
def setuser(call: Call, _name: bytes, name: bytes, *rules: bytes) -> Value:
    check_name = partial(_check_name, call.table)
    name = checked_name(name)

    def changes(document: Document) -> Changes:
        present = rights_of(document, name)
        return {name: Account().with_rules(present.account.rules() if present else ()).with_rules(rules, check_name)}

    _change(call, changes)
    return DONE


@planned
def deluser(call: Call, _name: bytes, *names: bytes) -> Value:
    if DEFAULT_USER in names:
        raise Refused("The 'default' user cannot be removed")
    present = document_of(call.node).users_by_name.keys() & names
    _change(call, lambda _: dict.fromkeys(names))
    return len(present)


@planned
def load(call: Call, _name: bytes, text: bytes | None = None, option: bytes = b"") -> Value:
    """Replaces the users that the text names, and returns their number. PRUNE removes all others except the default user."""
    if text is None:
        raise Refused("This Redis instance is not configured to use an ACL file; use 'ringwise user load FILE'")
    if option.upper() not in (b"", b"PRUNE"):
        raise CommandError(SYNTAX)
    accounts = accounts_in(text, partial(_check_name, call.table))

    def changes(document: Document) -> Changes:
        return {**dict.fromkeys(document.users_by_name.keys() - {DEFAULT_USER} if option else ()), **accounts}

    _change(call, changes)
    return len(accounts)


def _change(call: Call, changes_of: Callable[[Document], Changes]) -> None:
    """Has the members agree on the changes that `changes_of` computes. A client that removes its own user is disconnected after
    the reply.
    """

    def following(document: Document) -> Document | None:
        try:
            rules = {name: None if each is None else each.rules() for name, each in changes_of(document).items()}
        except Refused as refusal:
            raise ChangeRefused(str(refusal)) from None
        if rules.get(DEFAULT_USER) == default_rights(None).account.rules():
            rules[DEFAULT_USER] = None
        changed = with_users(document, rules)
        check_peer_port(call, document, changed)
        return changed

    client = call.client
    changed = tried_here(call, following)
    removes_own_user = (
        changed is not None
        and not client.login.has_admin_password
        and rights_of(changed, client.login.rights.name) is None
    )
    if removes_own_user:
        client.transport.close_when_answered()
    agree_once(call, following, lambda document: document.users)


def check_peer_port(call: Call, document: Document, changed: Document | None) -> None:
    """Raises ChangeRefused if a change would begin to restrict the default user while a node needs no password to join (P5)."""
    if restricts_default(changed) and not restricts_default(document) and not call.client.clients.guards_peer_port():
        raise ChangeRefused(
            "the default user cannot be restricted while any node may join without a password and read all keys: "
            "first start all nodes with one --password-file or --admin-password-file. With TLS, all members "
            "also have to be up and upgraded (docs/operate/security.md)"
        )


def _check_name(table: CommandTable, rule: str) -> None:
    """Raises ValueError if a rule names an unknown command or category. Every command of Redis counts as known."""
    if rule[1:].startswith("@"):
        is_known = rule[2:] in CATEGORIES
    else:
        name, *rest = rule[1:].split("|")
        command = table.commands.get(name)
        has_subcommands = command is not None and bool(command.subcommands) and name != "debug"
        is_known = (command is not None or name in GROUPS) and len(rest) < 2 and all(rest)
        if command is not None and has_subcommands and rest:
            if rest[1:]:
                raise ValueError("Allowing first-arg of a subcommand is not supported")
            is_known = rest[0].encode() in command.by_name or rest[0] in {"help", *SUBCOMMANDS.get(name, ())}
        elif command is not None and rest:  # a first argument can only be allowed
            is_known = is_known and rule[0] == "+"
    if not is_known or " " in rule:
        raise ValueError(_UNKNOWN_NAME)


# -- questions


def _rows(table: CommandTable) -> Iterator[Command]:
    for command in table.commands.values():
        yield from command.subcommands or (command,)


def cat(call: Call) -> None:
    if len(call.arguments) > 3:
        raise CommandError(wrong_options(call.arguments))
    if len(call.arguments) == 2:
        call.answer([*CATEGORIES])
    elif (category := printable(call.arguments[2].lower())) in CATEGORIES:
        call.answer([each.full_name for each in _rows(call.table) if category in each.categories])
    else:
        raise Refused(f"Unknown category '{printable(call.arguments[2])}'")


@planned
def dryrun(call: Call, _name: bytes, name: bytes, *words: bytes) -> Value:
    """Answers ACL DRYRUN with OK if the user may run the command on a new connection, and else with the reason why not."""
    rights = rights_of(document_of(call.node), name)
    (command, line) = call.table.innermost(list(words))
    if rights is None:
        raise Refused(f"User '{printable(name)}' not found")
    if command is None:
        raise Refused(f"Command '{printable(line[0])}' not found")
    if not command.accepts(len(line)):
        raise CommandError(wrong_arity(command.full_name))
    denial = rights.denial(command, line, rights.first_bucket)
    return DONE if denial is None else denial.text(name, names_all=True)


@planned
def genpass(_call: Call, _name: bytes, text: bytes = b"%d" % PASSWORD_BITS) -> Value:
    refusal = (
        "ERR ACL GENPASS argument must be the number of bits for the output password, "
        f"a positive number up to {PASSWORD_BITS_MAX}"
    )
    digits = (integer_of(text, refusal, 1, PASSWORD_BITS_MAX) + 3) // 4
    return secrets.token_hex(digits)[:digits]


@planned
def log(call: Call, _name: bytes, word: bytes = b"%d" % LOG_SHOWN) -> Value:
    entries = call.client.clients.denials.entries
    wall_ms = call.node.now.wall_ms
    if word.upper() == b"RESET":
        entries.clear()
        return DONE
    return [
        {
            "count": each.count,
            **dict(zip(("reason", "context", "object", "username"), each.what, strict=True)),
            "age-seconds": Double((wall_ms - each.last_ms) / 1000),
            "client-info": each.client.strip(),
            "entry-id": each.id,
            "timestamp-created": each.first_ms,
            "timestamp-last-updated": each.last_ms,
        }
        for each in islice(entries, max(0, integer_of(word)))
    ]
