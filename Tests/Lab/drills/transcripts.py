"""Writes the pages in docs/transcripts. Timestamps are shifted to noon of a fixed day, so that different runs can be compared."""

import html
import json
import re
import textwrap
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


def write_recording(fleet, history, path):
    """Writes an SVG image of a terminal that plays the commands back. Its pace suits a reader; the timestamps show the real one."""
    columns, rows, line_height = 124, 26, 17
    text = normalize("".join(f"\0{prompt} {command}\n{output.rstrip()}\n\n" for prompt, command, output in history), fleet)
    text = re.sub(r"(AGE-SECRET-KEY-1)\w+", r"\1...", text).replace("\n\n\n", "\n\n")
    lines = [part for line in text.splitlines() for part in textwrap.wrap(line, columns, subsequent_indent="    ") or [""]]
    elements, frames, seconds = [], [], 0
    for number, line in enumerate(lines, start=1):
        is_command = line.startswith("\0")
        style = " fill='#7ee787' font-weight='bold'" if is_command else ""
        elements.append(f"<text x='12' y='{number * line_height}'{style}>{html.escape(line.removeprefix(chr(0)))}</text>")
        frames.append((seconds, f"transform: translateY({(rows - number) * line_height}px)"))
        seconds += 1.5 if is_command else 0.15 if line else 2.5
    seconds += 3
    keyframes = "\n".join(f"{100 * start / seconds:.2f}% {{ {shift} }}" for start, shift in [*frames, (seconds, frames[-1][1])])
    width, height = round(columns * 7.85) + 24, rows * line_height + 6
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text("\n".join([
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' font-family='monospace' font-size='13'>",
        f"<style>\ntext {{ white-space: pre }}\ng {{ {frames[-1][1]}; animation: play {seconds:.0f}s step-end infinite }}",
        f"@media (prefers-reduced-motion) {{ g {{ animation: none }} }}\n@keyframes play {{\n{keyframes}\n}}\n</style>",
        f"<rect width='{width}' height='{height}' rx='6' fill='#0d1117'/>",
        "<g fill='#e6edf3' xml:space='preserve'>", *elements, "</g>\n</svg>\n"]))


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
