#!/usr/bin/env python3
"""Regenerates the inventory, CLI, metrics and journal reference: generate.py BINARY [--check]

Only the text between the two markers of each page is replaced. With --check nothing is written, and the exit code is 1 if a page
is out of date. `make reference` rewrites the pages, and `make docs` checks them.
"""

import argparse
import difflib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
BEGIN, END = "<!-- generated:begin (do not edit; run `make reference`) -->\n", "<!-- generated:end -->\n"
# Variables such as ETCD_* and ETCDCTL_COMPATIBILITY_VERSION would change the output.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "COVEY"))}


def run(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, env=ENVIRONMENT).stdout


def prose(text):
    """Escapes what Markdown would interpret, except inside code spans."""
    parts = re.split(r"(`[^`]*`)", text)
    parts[::2] = [re.sub(r"([*\[\\]|\b_|_\b)", r"\\\1", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def code(values):
    return ", ".join(f"`{value}`" for value in values)


def table(header, rows):
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in (header, *rows)]
    return "\n".join([lines[0], "|" + "---|" * len(header), *lines[1:]])


# Inventory


def literal(value):
    return value if isinstance(value, str) and value else json.dumps(value)


def type_of(schema):
    if "oneOf" in schema:
        return " or ".join(type_of(choice) for choice in schema["oneOf"])
    if "enum" in schema:
        return code(map(literal, schema["enum"]))
    kind, pattern = schema["type"], schema.get("pattern", "")
    if kind == "array":
        return "list of " + type_of(schema["items"])
    if kind == "object":
        values = schema.get("additionalProperties")
        return "map of " + type_of(values) if isinstance(values, dict) else "object"
    kind = "size" if "iB" in pattern else "duration" if "|ms|" in pattern else kind if isinstance(kind, str) else " or ".join(kind)
    limits = schema.get("$comment")
    if "minimum" in schema:
        limits = f"{schema['minimum']} or more" if schema["maximum"] >= 2**63 - 1 else f"{schema['minimum']} to {schema['maximum']}"
    return f"{kind} ({limits})" if limits else kind


def children(schema, path):
    """Yields (path, schema, is required) for the settings directly below a setting."""
    for name, child in schema.get("properties", {}).items():
        yield f"{path}.{name}".lstrip("."), child, name in schema.get("required", [])
    for choice in schema.get("oneOf", []):
        yield from children(choice, path)
    if "items" in schema:
        yield from children(schema["items"], path + "[]")
    if isinstance(schema.get("additionalProperties"), dict):
        yield from children(schema["additionalProperties"], path + ".NAME")


def settings(schema, path=""):
    for setting in children(schema, path):
        yield setting
        yield from settings(setting[1], setting[0])


def inventory(binary):
    everything = list(settings(json.loads(run(binary, "inventory", "schema"))))
    groups = [path for path, schema, _ in everything if re.fullmatch(r"spec\.\w+", path) and any(children(schema, path))]
    sections = {}
    for path, schema, is_required in everything:
        section = next((f"`{group}`" for group in groups if re.match(re.escape(group) + r"\b", path)), "General settings")
        default = "required" if is_required else code([literal(schema["default"])]) if "default" in schema else ""
        sections.setdefault(section, []).append((f"`{path}`", type_of(schema), default, prose(schema["description"])))
    for section, rows in sections.items():
        yield f"## {section}"
        yield table(("Setting", "Type", "Default", "Description"), rows)


# CLI


def unroff(line):
    return re.sub(r"\\(f[BIR]|.)", lambda escape: {"-": "-", "e": "\\"}.get(escape[1], ""), line)


def manual_page(binary, name):
    """Converts the roff subset that `covey man` writes."""
    title = name.rsplit(".", 1)[0].replace("-", " ", 1)
    yield f"## {title}"
    section, options = "", []
    for request, argument, body in re.findall(r"^\.(\w+) ?(.*)\n((?:[^.\n].*\n|\n)*)", run(binary, "man", name) + ".TH\n", re.M):
        argument, lines = unroff(argument).strip('"'), unroff(body).splitlines()
        if request == "TP":
            options.append((code([lines[0].removesuffix("=VALUE") + " VALUE" * lines[0].endswith("=VALUE")]), prose(" ".join(lines[1:]))))
            continue
        if options:
            yield table(("Option", "Description"), options)
            options = []
        if request == "SH":
            section = argument
            if section not in ("NAME", "SYNOPSIS", "DESCRIPTION", "OPTIONS", "COMMANDS", "SEE ALSO"):
                yield f"### {title}: {section.lower()}"
        elif request == "SS" and section == "COMMANDS":
            yield "### " + re.match(r"covey(?: [a-z][-a-z0-9]*(?= |$))*", argument)[0]
            yield f"    {argument}"
        elif request == "SS":
            yield f"### {title}: {argument}"
        elif request == "B":
            yield f"    {argument}"
        elif request not in ("PP", "TH"):
            raise SystemExit(f"{name}: unknown roff request .{request}")
        if lines and section != "SEE ALSO":
            text = " ".join(line.strip() for line in lines)
            text = text.partition(" - ")[2].rstrip(".") + "." if section == "NAME" else text
            yield prose(text if text.startswith(("covey", "etcd")) else text[0].upper() + text[1:])


def cli(binary):
    # covey(1) only repeats the pages of the single commands.
    for name in sorted(set(run(binary, "man").split()) - {"covey.1"}):
        yield from manual_page(binary, name)


# Metrics

STRING = r'"(?:[^"\\\n]|\\[^(])*"'
DECLARATION = re.compile(
    rf'\b(counter|gauge|histogram|read|each)s?\(\s*({STRING}|[\w.]+),\s*({STRING}(?:\s*\+\s*{STRING})*)'
    r'(?:,\s*type: "(\w+)"|,\s*\[([^\]]*)\])?')
# Standard process metrics, some of which depend on the kernel. The page mentions them in one sentence.
PROCESS_METRICS = ("process_", "os_", "go_")


def declared_metrics():
    """Returns {name: (source path, type, labels, help)}.

    The declarations are read from the source, because /metrics omits a family until it has a sample, and most of the agent's
    families need a running cluster.
    """
    sources = {str(path.relative_to(ROOT)): path.read_text() for path in sorted((ROOT / "Sources").rglob("*.swift"))}
    everything = "\n".join(sources.values())

    def resolve(expression):
        if expression.startswith('"'):
            return "".join(json.loads(part) for part in re.findall(STRING, expression))
        constant = re.search(rf"static let {re.escape(expression.split('.')[-1])} = ({STRING})", everything)
        return resolve(constant[1]) if constant else expression

    metrics = {}
    for path, text in sources.items():
        matches = list(DECLARATION.finditer(text)) if "MetricsRegistry" in text else []
        for match, following in zip(matches, [*matches[1:], None]):
            function, name, help_text, kind, labels = match.groups()
            if not re.fullmatch(r"[a-z]+_\w+", resolve(name)):
                continue
            labels = [resolve(label) for label in re.findall(rf"{STRING}|\b[A-Za-z][\w.]*", labels or "")]
            if function == "each":
                labels = ["cluster"]
            elif function == "read":
                closure = text[match.end():following and following.start()].split("\n    }\n")[0]
                labels = re.findall(r'(?:\[|, )\("(\w+)", ', closure)
            kind = kind or (function if function in ("counter", "histogram") else "gauge")
            metrics.setdefault(resolve(name), (path, kind, labels, resolve(help_text)))
    missing = set(re.findall(r'"(covey_\w+[a-z])"', everything)) - set(metrics)
    if missing:
        raise SystemExit(f"cannot find the declaration of these metrics: {', '.join(sorted(missing))}")
    return metrics


def scrape_member(binary):
    """Returns /metrics of a temporary member on the loopback interface."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        client, peer = (f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+") as log:
        member = subprocess.Popen(
            [
                binary, "server", "--data-dir", f"{directory}/data", "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}",
            ], stdout=log, stderr=log, env=ENVIRONMENT)
        try:
            deadline = time.monotonic() + 60
            while member.poll() is None and time.monotonic() < deadline:
                try:
                    opener.open(f"{client}/readyz", timeout=10).close()
                    return opener.open(f"{client}/metrics", timeout=10).read().decode()
                except OSError:
                    time.sleep(0.1)
        finally:
            member.kill()
            member.wait()
        log.seek(0)
        raise SystemExit(f"the temporary member did not become ready:\n{log.read()}")


def metrics(binary):
    families = declared_metrics()
    # A running member supplies the families whose names are computed.
    page = scrape_member(binary)
    for name, help_text, kind in re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)", page, re.M):
        labels = re.search(rf"^{name}(?:_count)?(?:{{(.*)}})? ", page, re.M)[1]
        families.setdefault(name, ("", kind, re.findall(r'(\w+)="', labels or ""), help_text))
    sections = {title: [] for title in ("Agent metrics", "Covey's own server metrics", "etcd's server metrics", "gRPC proxy metrics")}
    agent, own, etcd, proxy = sections.values()
    for name, (path, kind, labels, help_text) in sorted(families.items()):
        if name.startswith(PROCESS_METRICS):
            continue
        is_proxy = "/Proxies/" in path or name.startswith("etcd_grpc_proxy_")
        rows = agent if path.startswith("Sources/Cluster/") else proxy if is_proxy else own if name.startswith("covey_") else etcd
        rows.append((f"`{name}`", kind, code(sorted(set(labels))), prose(help_text)))
    for title, rows in sections.items():
        yield f"## {title}"
        yield table(("Metric", "Type", "Labels", "Description"), rows)


# Journal messages


def journal_messages(_):
    def with_fields(text):
        return prose(re.sub(r"@(\w+)@", r"`\1`", text))

    for entry in (ROOT / "Units/catalog/covey.catalog").read_text().split("\n-- ")[1:]:
        header, _, body = entry.partition("\n\n")
        yield "## " + with_fields(re.search(r"^Subject: (.*)", header, re.M)[1])
        yield f"`MESSAGE_ID={header.split()[0]}`"
        for paragraph in body.strip().split("\n\n"):
            yield with_fields(" ".join(paragraph.split()))


PAGES = {"inventory.md": inventory, "cli.md": cli, "metrics.md": metrics, "journal-messages.md": journal_messages}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--check", action="store_true")
    arguments = parser.parse_args()
    outdated = []
    for name, blocks in PAGES.items():
        old = (HERE / name).read_text()
        if BEGIN not in old or END not in old:
            raise SystemExit(f"docs/reference/{name} lacks the lines\n{BEGIN}{END}")
        new = old.split(BEGIN)[0] + BEGIN + "\n" + "\n\n".join(blocks(arguments.binary)) + "\n\n" + END + old.split(END)[1]
        if new != old and arguments.check:
            outdated.append(f"docs/reference/{name}")
            sys.stderr.writelines(difflib.unified_diff(old.splitlines(True), new.splitlines(True), name, "generated", n=0))
        elif new != old:
            (HERE / name).write_text(new)
    if outdated:
        raise SystemExit(f"Out of date: {', '.join(outdated)}. Run: make reference")


if __name__ == "__main__":
    main()
