#!/usr/bin/env python3
"""Prints Rust code that uses everything that the rusd crate exports, including hidden items.

    scripts/released-api.py CHECKOUT

`scripts/keep-store.sh` adds its lines about documented items to tests/tidy/generated/released_api.rs.

It stops compiling if a path, method, field or variant goes away, if a function takes another number
of arguments, or if a struct that users can construct gains a field. It does not compare types, and
leaves out trait implementations, generic methods and what macros declare.

cargo-semver-checks ignores hidden items and those of other crates, which are most of ours. This
reads the source instead, and relies on rustfmt's indentation.
"""

import re
import sys
import textwrap
from pathlib import Path

ROOT = Path(sys.argv[1])
FOLDERS = dict(re.findall(r'^(rusd[\w-]+) = \{ path = "(.*?)"', (ROOT / "Cargo.toml").read_text(), re.M))
ITEM = re.compile(r"(pub\S* )?(?:(?:const|async|unsafe) )*(mod|use|fn|struct|enum|trait|type|const|static|impl)\b ?([\w#]*)")
# These gain a field with each new flag or component.
GROWING = {"Api", "Config", "Server"}
CRATES, IMPLS = {}, []


def items(text):
    """Yields the attributes and the text of each item that is not indented."""
    attributes = ""
    for chunk in re.split(r"\n(?=[#\w])(?!where\b)", text):
        if chunk.startswith("#"):
            attributes += chunk
            continue
        if not re.search(r"cfg\(.*\b(test|target_os)\b", attributes):
            yield attributes, chunk.strip()
        attributes = ""


def read(path):
    """Returns a file without comments, and with empty strings in place of all but file names."""
    token = r'''//[^\n]*|r(#+)".*?"\1|'(?:\\.|[^\\'])'|"(?:\\.|[^"\\])*"'''
    return re.sub(token, lambda it: it[0] if it[0].endswith('.rs"') else '""' * (it[0][0] != "/"), path.read_text(), flags=re.S)


def body(text):
    return textwrap.dedent(text[text.find("{") + 1 : text.rfind("}")]) if "{" in text else ""


def parts(text, bracket):
    """Splits what is inside the first such bracket at its own commas, and drops attributes."""
    found, depth = [""], 0
    for letter in re.sub(r"#\[.*?\](?=\s)|->", "", text.partition(bracket)[2], flags=re.S):
        depth += (letter in "([{<") - (letter in ")]}>")
        if depth < 0:
            break
        if letter == "," and depth == 0:
            found.append("")
        else:
            found[-1] += letter
    return [part.strip() for part in found if part.strip()]


def imports(tree, above=()):
    """Yields each name that a `use` declares, with its path."""
    path, _, alias = tree.partition("{")[0].partition(" as ")
    path = (*above, *(name for name in path.split("::") if name not in ("", "self")))
    if "{" not in tree:
        yield alias or path[-1], path
    for part in parts(tree, "{"):
        yield from imports(part, path)


class Item:
    def __init__(self, kind, text, is_extensible):
        self.kind, self.text, self.is_extensible, self.members = kind, text, is_extensible, []


class Module:
    def __init__(self, text, folder, parent=None, is_generated=False):
        self.names = {"super": parent, "crate": parent.names["crate"] if parent else self}
        self.public = []
        included = re.match(r'\s*include!\("(.*)"\)', text)
        if included:
            files = (above / included[1] for above in (folder, *folder.parents))
            text, is_generated = read(next(filter(Path.exists, files))), True
        for attributes, item in items(text):
            if not (head := ITEM.match(item)):
                continue
            visibility, kind, name = head.groups()
            declared = {}
            if kind == "impl":
                IMPLS.append((self, item))
            elif kind == "use":
                declared = dict(imports(item.split("use ", 1)[1].rstrip(";")))
            elif kind == "mod":
                files = (file for file in (folder / f"{name}.rs", folder / name / "mod.rs") if file.exists())
                inner = read(next(files)) if item.endswith(";") else body(item)
                declared[name] = Module(inner, folder / name, self, is_generated)
            else:
                # Protocol messages gain fields by design.
                declared[name] = Item(kind, item, is_generated or name in GROWING or "non_exhaustive" in attributes)
            self.names = declared | self.names
            if visibility == "pub ":
                self.public += declared.items()

    def find(self, path):
        """Returns a module or an item, or None outside the workspace."""
        found = self.names.get(path[0]) or CRATES.get(path[0])
        if isinstance(found, tuple):
            found = self.find(found) if found[0] != path[0] else None
        if len(path) == 1:
            return found
        return found.find(path[1:]) if isinstance(found, Module) else None


def is_generic(text):
    head = text.partition("{")[0]
    return re.match(r"[\w ]+<('\w+, )*\s*\w", head) or "impl " in "".join(parts(head, "("))


def pattern(text, is_struct=False, is_extensible=False):
    """Matches the fields of a struct or a variant."""
    bracket = re.search(r"[({]|$", text)[0]
    fields = parts(text, bracket) if bracket else []
    public = [field.removeprefix("pub ") for field in fields if not is_struct or field.startswith("pub ")]
    if bracket == "(":
        return f"({', '.join('_' * len(fields))})" if len(public) == len(fields) else " { .. }"
    rest = [".."] * (is_extensible or len(public) < len(fields))
    return f" {{ {', '.join([field.split(':')[0] + ': _' for field in public] + rest)} }}" if bracket else ""


def function(path, text):
    return f"let _: fn({', '.join('_' * len(parts(text, '(')))}) -> _ = {path};"


def uses(path, item):
    """Yields the statements that use an item, and all below it."""
    kind = item.kind if isinstance(item, Item) and not is_generic(item.text) else None
    if kind == "fn":
        yield function(path, item.text)
    elif kind == "struct":
        yield f"let _ = |{path}{pattern(item.text, True, item.is_extensible)}| ();"
    elif kind == "enum":
        for variant in parts(item.text, "{"):
            name = re.match(r"\w+", variant)[0]
            yield f"let _ = |it| matches!(it, {path}::{name}{pattern(variant)});"
    else:
        yield f"use {path} as _;"
    for member in item.members if kind else []:
        _, member_kind, name = ITEM.match(member).groups()
        yield function(f"{path}::{name}", member) if member_kind == "fn" else f"let _ = || {path}::{name};"
    for name, child in item.public if isinstance(item, Module) else []:
        if name == "*":
            sys.exit(f"released-api: {path} has a glob export; name its items")
        yield from uses(f"{path}::{name}", item.find(child) if isinstance(child, tuple) else child)


for crate, directory in (FOLDERS | {"rusd": "."}).items():
    source = ROOT / directory / "src"
    if "tests" not in directory and "sim" not in directory:
        CRATES[crate.replace("-", "_")] = Module(read(source / "lib.rs"), source)
for module, block in IMPLS:
    inherent = re.match(r"impl(?:<[^>]*>)? ([\w:]+)(?:<[^>]*>)? \{", block)
    if inherent and isinstance(owner := module.find(inherent[1].split("::")), Item):
        owner.members += [text for _, text in items(body(block)) if text.startswith("pub ") and not is_generic(text)]

print("// Generated by scripts/released-api.py. See ../released_api.rs.")
for statement in uses("rusd", CRATES["rusd"]):
    print(statement if statement.startswith("use ") else f"const _: () = {{ {statement} }};")
