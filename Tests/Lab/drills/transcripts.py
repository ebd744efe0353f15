"""Writes the pages in docs/transcripts. Timestamps are shifted to noon of a fixed day, so that different runs can be compared."""

import json
import re
from pathlib import Path


class Page:
    def __init__(self, fleet, directory, title, text):
        self.fleet, self.directory = fleet, Path(directory)
        self.parts = [f"# {title}\n\n{text}\n\nWritten by `make transcripts`.\n"]

    def paragraph(self, text):
        self.parts.append(f"\n{text}\n")

    def covey(self, *args, status=0):
        """Runs and records a command on the operator's machine."""
        output = self.fleet.operate(*args, status=status)
        self.block("$", f"covey {' '.join(args)}", output, status)
        return output

    def on_host(self, host, *args, displayed_as=None, head=None):
        """Runs and records a command on a host, whatever its exit code."""
        done = host.run(args, check=False)
        output = done.stdout + done.stderr
        if head and len(output.splitlines()) > head:
            output = "\n".join(output.splitlines()[:head]) + "\n...\n"
        self.block(f"{host.name}#", displayed_as or " ".join(args), output, done.returncode)
        return output

    def block(self, prompt, command, output, code):
        tail = f"(exit code {code})\n" if code else ""
        self.parts.append(f"\n```\n{prompt} {command}\n{output.rstrip()}\n{tail}```\n")

    def write(self, name):
        self.directory.mkdir(parents=True, exist_ok=True)
        text = normalize("".join(self.parts), self.fleet)
        (self.directory / f"{name}.md").write_text(text)


def normalize(text, fleet):
    """Removes paths and timestamps that are specific to this run."""
    text = text.replace(f"{fleet.directory}/", "").replace(str(fleet.directory), ".")
    first = None

    def shift_to_noon(match):
        nonlocal first
        hours, minutes, seconds, rest = match.groups()
        at = int(hours) * 3600 + int(minutes) * 60 + int(seconds)
        first = at if first is None else first
        at = (at - first) % 86_400 + 12 * 3600
        return f"{at // 3600 % 24:02}:{at // 60 % 60:02}:{at % 60:02}{rest or ''}"

    text = re.sub(r"\b(\d\d):(\d\d):(\d\d)(\.\d+)?", shift_to_noon, text)
    text = re.sub(r"\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) \d{4}-\d\d-\d\d", "Thu 2026-01-01", text)
    text = re.sub(r"\b\d{4}-\d\d-\d\d\b", "2026-01-01", text)
    text = re.sub(r"\b(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec) [ \d]\d(?= \d\d:)", "Jan 01", text)
    return "\n".join(line.rstrip() for line in text.splitlines()) + "\n"


def journal(page, host, *args, head=None):
    """Records `journalctl -o json`, reduced to Covey's fields to fit on a page."""
    done = host.text("journalctl", "--no-pager", "-o", "json", *args)
    lines = []
    for line in done.splitlines():
        entry = json.loads(line)
        fields = ["MESSAGE", "PRIORITY", "MESSAGE_ID", *sorted(key for key in entry if key.startswith("COVEY_"))]
        lines.append(json.dumps({key: entry[key] for key in fields if key in entry}))
    lines = lines[:head] if head else lines
    page.block(
        f"{host.name}#", f"journalctl -o json {' '.join(args)} | jq -c '{{MESSAGE, PRIORITY, MESSAGE_ID, COVEY_...}}'", "\n".join(lines), 0)
