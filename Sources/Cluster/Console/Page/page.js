"use strict";
// Renders the data from /events. `node` inserts strings only as text nodes, so data from the cluster cannot inject markup.

const node = (name, attributes, ...content) => {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes || {})) if (value !== null && value !== false) element.setAttribute(key, value);
  element.append(...content.flat().filter(part => part !== null && part !== undefined));
  return element;
};
const drawn = (name, attributes, ...content) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...content);
  return element;
};

// Human-readable number formats.
const digits = value => value < 0.1 ? "0" : value >= 100 ? Math.round(value).toLocaleString("en") : String(Number(value.toPrecision(2)));
const bytes = value => {
  for (const unit of ["bytes", "kB", "MB", "GB", "TB"]) {
    if (value < 1000 || unit === "TB") return digits(value) + " " + unit;
    value /= 1000;
  }
};
const span = seconds => seconds < 0 ? "none" : seconds < 0.0001 ? "0.1 ms" : seconds < 0.001 ? digits(seconds * 1e6) + " µs"
  : seconds < 1 ? digits(seconds * 1e3) + " ms" : digits(seconds) + " s";
const age = seconds => seconds >= 172800 ? Math.floor(seconds / 86400) + " days" : seconds >= 7200 ? Math.floor(seconds / 3600) + " hours"
  : seconds >= 120 ? Math.floor(seconds / 60) + " minutes" : Math.max(0, Math.floor(seconds)) + " seconds";
const clock = seconds => new Date(seconds * 1000).toLocaleTimeString("en-GB");
const moment = seconds => {
  const then = new Date(seconds * 1000);
  return then.toDateString() === new Date().toDateString() ? clock(seconds)
    : then.toLocaleDateString("en-GB", { day: "numeric", month: "short" }) + " " + clock(seconds);
};

// Wraps shell commands in their own element, so that one click selects them. After a colon the match includes the arguments; inside a
// sentence it covers only the command name.
const command = new RegExp("((?<=: )(?:covey|journalctl) [^;,]+|covey (?:(?:certs|member|op|backup|ca|recover|artifact|operator) )?[a-z-]+"
  + "(?: -f [^ ;,]+)?)");
const sentence = text => text.split(command).map((part, index) => index % 2 ? node("code", {}, part) : part).filter(part => part !== "");

const levels = {
  "HEALTHY": "good", "DEGRADED": "warn", "AT-RISK": "warn", "NO-QUORUM": "bad", "UNKNOWN": "bad"
};

const verdict = ({ status, source }) => node("header", { class: "verdict " + levels[status.level] },
  node("h1", {}, status.cluster, " ", node("span", { class: "level" }, status.level)),
  node("p", { class: "sentence" }, status.summary),
  status.reasons.length ? node("ul", { class: "problems" }, status.reasons.map(reason => node("li", {}, sentence(reason)))) : null,
  node("p", { class: "quiet" }, "As seen by ", source, status.observed ? " at " + clock(status.observed) : ""));

const fact = (name, value, mark) => value === null ? [] : [node("dt", {}, name), node("dd", { class: mark || null }, value)];

const member = (one, pace, hasLag) => {
  const isDown = one.isMember && one.health === "unreachable", isIll = one.isMember && one.health === "unhealthy";
  const used = one.diskSize ? 1 - one.diskFree / one.diskSize : null;
  const left = one.certificateSecondsLeft;
  const danger = used > 0.95 ? "! disk nearly full" : left !== null && left <= 0 ? "! certificate expired" : null;
  const mark = !one.isMember ? "none" : isDown ? "bad" : isIll || danger ? "warn" : "good";
  const state = !one.isMember ? "not a member" : isDown ? "✕ down" : isIll ? "! unhealthy" : danger || "✓ serving";
  const role = { leader: "leader", voter: "follower", learner: "learner (catching up, not voting)", spare: "spare" }[one.role];
  return node("li", { class: "card member " + mark },
    node("h3", {}, node("span", {}, one.name), node("span", { class: "state" }, state)),
    node("p", { class: "quiet role" }, isDown ? one.reason || "unreachable" : isIll ? one.reason : role || one.role),
    node("dl", {},
      fact("Replication lag", one.lag > 250 ? one.lag.toLocaleString("en") + " entries" : null, "warn"),
      fact("Last seen", one.ageSeconds > 0 ? age(one.ageSeconds) + " ago" : null, "warn"),
      fact("Reads", pace && !isDown ? digits(pace.reads) + " per second" : null),
      fact("Disk sync, p99", one.fsyncP99Microseconds ? span(one.fsyncP99Microseconds / 1e6)
        : pace && pace.syncTime !== null && !isDown ? span(pace.syncTime) : null),
      fact("Data", one.dbSizeInUse !== undefined ? bytes(one.dbSizeInUse) : null),
      fact("Disk", used === null ? null : [bytes(one.diskFree) + " free of " + bytes(one.diskSize),
        node("progress", { value: used.toFixed(3), max: 1, class: used > 0.95 ? "bad" : null,
          "aria-label": "Disk of " + one.name + ": " + Math.round(used * 100) + " % full" })], used > 0.95 ? "bad" : null),
      fact("Certificate", left === undefined || left === null ? null : left > 0 ? "valid for " + age(left) : "has expired",
        left <= 0 ? "bad" : left < 604800 ? "warn" : null),
      fact("Version", one.version ? one.version + (one.release ? " (" + one.release + ")" : "") : null),
      fact("Address", one.endpoint.replace("https://", ""))));
};

const members = ({ status, rates }) => [node("h2", {}, "Members"),
  node("ul", { class: "cards plain-list" }, status.members.map(one => member(one, rates[one.name])))];

// Plots the last few hours of each metric as a line, with gaps where there was no data.
const curves = [
  ["writes", "Writes per second", digits], ["reads", "Reads per second", digits],
  ["writeTime", "Write latency, p99", span], ["syncTime", "Disk sync latency, p99", span],
  ["storeBytes", "Data", bytes], ["leaderChanges", "Leader changes", value => digits(value)]
];
const width = 300, height = 60;
const plot = (points, [name, title, format]) => {
  const times = points.time, values = points[name], end = times[times.length - 1], begin = Math.min(times[0], end - 120);
  const known = values.filter(value => value >= 0), most = Math.max(...known, 0), total = known.reduce((a, b) => a + b, 0);
  const isCount = name === "leaderChanges", last = values[values.length - 1];
  const top = Math.max(most * 1.08, name === "writes" || name === "reads" || isCount ? 1 : 1e-9);
  let line = "", area = "", start = null, previous = null;
  const close = () => { if (start !== null) area += `L${previous[0]} ${height}L${start} ${height}Z`; start = null; };
  times.forEach((time, index) => {
    if (values[index] < 0) return close();
    const x = ((time - begin) / (end - begin) * width).toFixed(1), y = (height - values[index] / top * (height - 4)).toFixed(1);
    const isNew = start === null || time - previous[2] > 75;
    if (isNew) { close(); start = x; }
    // A single point is drawn as a line to itself.
    line += (isNew ? `M${x} ${y}L` : "L") + x + " " + y;
    area += (isNew ? "M" : "L") + x + " " + y;
    previous = [x, y, time];
  });
  close();
  const now = isCount ? String(Math.round(total)) : last < 0 ? "no writes" : format(last);
  const spoken = `${title}: ${isCount ? now + " in " + age(end - begin) : "now " + now + ", at most " + format(most) + " in " + age(end - begin)}`;
  return node("li", { class: "card plot" }, node("h3", {}, title), node("p", { class: "now" }, now),
    drawn("svg", { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: "none", role: "img", "aria-label": spoken },
      drawn("line", { x1: 0, x2: width, y1: height, y2: height }), drawn("path", { class: "area", d: area }), drawn("path", { d: line })),
    node("p", { class: "scale quiet" }, node("span", {}, age(end - begin) + " ago"),
      node("span", {}, isCount ? "" : "max: " + format(most)), node("span", {}, "now")));
};
const plots = points => points && points.time.length > 1 ? [node("h2", {}, "The last " + age(Math.max(120, points.time[points.time.length - 1] - points.time[0]))),
  node("ul", { class: "cards plots plain-list" }, curves.map(curve => plot(points, curve)))] : [];

// Readable labels for the short names of steps and safety checks.
const steps = {
  "lock": "lock the cluster", "unlock": "unlock the cluster", "ledger": "update membership record", "keys": "generate keys", "certificates": "install certificates",
  "render": "write the configuration", "start": "start the server", "stop": "stop the server", "restart": "restart the server",
  "quarantine": "quarantine old data", "move-leader": "transfer leadership", "offer": "check for the release", "upload": "upload the release",
  "install": "install the release", "activate": "activate the release", "revoke": "revoke certificates", "trust": "update trusted CAs",
  "recover": "recover after an agent restart", "backup": "take a backup"
};
const checks = {
  "QUORUM": "Quorum is healthy", "MEMBERS": "Member lists match", "HASH": "Data hashes match",
  "CAUGHTUP": "No replication lag", "ALARM": "No alarms", "DISK": "Disk latency and free space",
  "CERT": "Certificates are valid", "CLOCK": "Clocks are in sync", "VERSION": "Versions match", "BACKUP": "Recent backup exists"
};
// Several unit actions can form one step: "unmask+enable+start".
const words = step => steps[step] || steps[step.split("+").pop()] || step;
const states = {
  "intent": ["open", "…", "in progress"], "done": ["done", "✓", "done"], "failed": ["failed", "✕", "failed"], "refused": ["failed", "✕", "refused"],
  "passed": ["done", "✓", "passed"],
  "informational": ["informational", "·", "not checked"], "overridden": ["waived", "!", "overridden"], "waits": ["open", "…", "waiting"]
};
const item = (state, title, more) => {
  const [kind, sign, word] = states[state] || ["informational", "·", state];
  return node("li", { class: kind }, node("span", { class: "mark", role: "img", "aria-label": word }, sign),
    node("span", {}, title, " ", node("span", { class: "quiet" }, more || "")));
};
const kinds = {
  "apply": "Applying the inventory", "converge": "Applying the inventory", "members": "Changing membership", "restart": "Rolling restart",
  "upgrade": "Rolling upgrade", "rollback": "Rollback", "certs": "Renewing certificates",
  "move-leader": "Transferring leadership", "migrate": "Migrating to another engine", "recover": "Disaster recovery", "restore": "Restoring a backup"
};
const operation = ({ operation: one }) => {
  if (!one || one.state !== "open") return [];
  const status = one.progress || { checks: [], step: "", waiting: "" };
  const waits = [...status.checks.filter(check => check.state === "waits").map(check => check.details), status.waiting].filter(Boolean);
  return [node("h2", {}, "Operation in progress"), node("section", { class: "card operation" },
    node("p", {}, node("strong", {}, kinds[one.kind] || one.kind), node("span", { class: "quiet" }, " by " + one.owner + ", for " + age(Date.now() / 1000 - one.began))),
    status.step ? node("p", { class: "step" }, "Step " + status.step) : null,
    waits.map(why => node("p", { class: "waits" }, "Waiting: " + why)),
    one.overrides.length ? node("p", { class: "quiet" }, "Overridden checks: " + one.overrides.join(", ")) : null,
    node("div", { class: "halves" },
      node("div", {}, node("h3", {}, "Steps on the hosts"),
        node("ol", { class: "steps" }, one.steps.map(step => item(step.phase, [node("strong", {}, step.host + " "), words(step.step)], step.result)))),
      status.checks.length ? node("div", {}, node("h3", {}, "Safety checks"),
        node("ul", { class: "steps" }, status.checks.map(check =>
        item(check.state, (checks[check.name] || check.name) + (check.state === "overridden" ? " (overridden)" : "") + ":", check.details)))) : null))];
};

// Bytes written and growth per key prefix in the last hour, as estimated by the members.
const signed = value => value ? (value < 0 ? "−" : "+") + bytes(Math.abs(value)) : "—";
const growth = ({ prefixes: all, prefixesNotice: notice }) => all && all.length ? [node("h2", {}, "Key prefix growth, last hour"),
  node("div", { class: "card wide", tabindex: "0", role: "region", "aria-label": "Key prefix growth, last hour" },
    node("table", {}, node("thead", {}, node("tr", {}, ["Key prefix", "Growth", "Written"].map(title => node("th", { scope: "col" }, title)))),
      node("tbody", {}, all.map(one => node("tr", {}, node("td", { class: "key" }, one.prefix ? node("code", {}, one.prefix) : "keys without a /"),
        node("td", { class: "number" }, signed(one.growthBytes)),
        node("td", { class: "number" }, bytes(one.writtenBytes), node("progress", { value: one.writtenBytes, max: Math.max(...all.map(other => other.writtenBytes)),
          "aria-hidden": "true" })))))))] : notice ? [node("p", { class: "quiet" }, notice)] : [];

const audit = ({ audit: records }) => records.length ? [node("h2", {}, "Audit log"), node("div", { class: "card wide log", tabindex: "0", role: "region", "aria-label": "Audit log" },
  node("table", {}, node("thead", {}, node("tr", {}, ["Time", "Host", "User", "Step", "Result"].map(title => node("th", { scope: "col" }, title)))),
    node("tbody", {}, records.slice().reverse().map(one => node("tr", {}, node("td", { class: "time" }, moment(one.time)), node("td", {}, one.host || ""),
      node("td", {}, one.who || ""), node("td", { class: "what" }, words(one.step) + (one.phase === "failed" ? " (failed)" : "")), node("td", { class: "long" }, one.result || ""))))))] : [];

const notes = ({ status, backupAge }) => {
  const all = [...status.drift, ...status.notes];
  if (backupAge !== undefined) all.unshift(`the last verified backup is ${age(backupAge)} old`);
  return all.length ? [node("h2", {}, "Notes"), node("ul", { class: "plain" }, all.map(note => node("li", {}, sentence(note))))] : [];
};

// Only changed parts are drawn again, so that screen readers and selections are not disturbed.
const parts = [["verdict", cluster => [verdict(cluster)]], ["operation", operation], ["members", members], ["plots", (_, points) => plots(points)],
  ["growth", growth], ["notes", notes], ["audit", audit]];
const place = document.getElementById("clusters"), lost = document.getElementById("lost"), hours = new Map(), seen = new Map();
let clusters = [], heard = Date.now();

const draw = () => {
  const wanted = clusters.flatMap(cluster => parts.map(([name, make]) => [cluster.status.cluster + "/" + name, () => make(cluster, hours.get(cluster.status.cluster))]));
  if (!clusters.length) return;
  if (!seen.size) place.replaceChildren();
  for (const [key, make] of wanted) {
    let entry = seen.get(key);
    if (!entry) {
      entry = { element: node("div", { "aria-live": key.endsWith("/verdict") ? "polite" : null }), text: "" };
      seen.set(key, entry);
      place.append(entry.element);
    }
    const content = make(), probe = node("div", {}, content);
    if (probe.innerHTML === entry.text) continue;
    entry.text = probe.innerHTML;
    entry.element.replaceChildren(...probe.childNodes);
  }
  const worst = clusters.find(cluster => cluster.status.level !== "HEALTHY") || clusters[0];
  document.title = `${worst.status.level === "HEALTHY" ? "✓" : "!"} ${worst.status.cluster} ${worst.status.level}`;
};

const keep = (points, isWhole) => {
  const before = hours.get(points.cluster);
  if (!before || isWhole) return hours.set(points.cluster, points);
  for (const name of Object.keys(points)) if (Array.isArray(points[name])) before[name] = before[name].concat(points[name]).slice(-1080);
};
const alive = () => { heard = Date.now(); lost.hidden = true; };
const events = new EventSource("events");
const on = (name, act) => events.addEventListener(name, event => { alive(); act(JSON.parse(event.data)); draw(); });
on("state", state => { clusters = state.clusters; });
on("plots", points => keep(points, true));
on("point", points => keep(points, false));
events.addEventListener("alive", alive);
setInterval(() => {
  if (Date.now() - heard < 25000 && events.readyState !== EventSource.CLOSED) return;
  lost.textContent = `No updates since ${clock(heard / 1000)}, so this page is out of date. The process that serves it has stopped or is unreachable.`;
  lost.hidden = false;
  if (events.readyState === EventSource.CLOSED) location.reload();
}, 2000);
