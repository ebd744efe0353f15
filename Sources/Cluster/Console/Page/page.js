// Renders the data from /events.

const levels = {
  "HEALTHY": "good", "DEGRADED": "warn", "AT-RISK": "warn", "NO-QUORUM": "bad", "UNKNOWN": "bad"
};

const memberLink = name => node("a", { href: "#member/" + encodeURIComponent(name) }, name);
const finding = one => node("li", {},
  node("strong", {}, sentence(one.cause)),
  node("p", { class: "quiet" }, node("code", {}, one.code), one.host ? [" on ", memberLink(one.host)] : null, one.since ? ", since " + moment(one.since) : null),
  one.consequences.map(text => node("p", {}, sentence(text))),
  one.repair ? node("p", {}, node("strong", {}, "In progress: "), one.repair) : null,
  one.remedies.length ? node("p", {}, node("strong", {}, "Remedy: "), one.remedies.map((command, index) => [index ? " or " : null, node("code", {}, command)])) : null);
const findingList = findings => findings.length ? node("ul", { class: "problems" }, findings.map(finding)) : null;

const verdict = ({ status }) => node("header", { class: "verdict " + levels[status.level] },
  node("h1", {}, status.cluster, " ", node("span", { class: "level" }, status.level)),
  node("p", { class: "sentence" }, status.summary),
  findingList(status.findings));
const observed = ({ status, source }) => "As seen by " + source + (status.observed ? " at " + clock(status.observed) : "");

const fact = (name, value, mark) => value === null ? [] : [node("dt", {}, name), node("dd", { class: mark || null }, value)];

const member = (one, pace, findings) => {
  const isDown = one.isMember && ["down", "unreachable"].includes(one.health), isIll = one.isMember && one.health === "unhealthy";
  const used = one.diskSize ? 1 - one.diskFree / one.diskSize : null;
  const left = one.certificateSecondsLeft;
  const danger = findings.filter(finding => finding.host === one.name).map(finding => "! " + finding.code)[0];
  const mark = !one.isMember ? "none" : isDown ? "bad" : isIll || danger ? "warn" : "good";
  const state = !one.isMember ? "not a member" : isDown ? "✕ " + one.health : isIll ? "! unhealthy" : danger || "✓ serving";
  const role = { leader: "leader", voter: "follower", learner: "learner (catching up, not voting)", spare: "spare" }[one.role];
  return node("li", { class: "card member " + mark },
    node("h3", {}, memberLink(one.name), node("span", { class: "state" }, state)),
    node("p", { class: "quiet role" }, isDown ? one.reason || "unreachable" : isIll ? one.reason : role || one.role),
    node("dl", {},
      fact("Replication lag", one.lag > 250 ? one.lag.toLocaleString("en") + " entries" : null, "warn"),
      fact("Last seen", one.ageSeconds > 0 ? age(one.ageSeconds) + " ago" : null, "warn"),
      fact("Reads", pace && !isDown ? digits(pace.reads) + " per second" : null),
      fact("Sync p99", one.fsyncP99Microseconds ? span(one.fsyncP99Microseconds / 1e6)
        : pace && pace.syncTime !== null && !isDown ? span(pace.syncTime) : null),
      fact("Data", one.dbSizeInUse !== undefined ? bytes(one.dbSizeInUse) : null),
      fact("Disk", used === null ? null : [bytes(one.diskFree) + " free of " + bytes(one.diskSize),
        node("progress", { value: used.toFixed(3), max: 1, class: used > 0.95 ? "bad" : null,
          "aria-label": "Disk of " + one.name + ": " + Math.round(used * 100) + " % full" })], used > 0.95 ? "bad" : null),
      fact("Certificate", left === undefined || left === null ? null : left > 0 ? "valid for " + age(left) : "has expired",
        left <= 0 ? "bad" : left < 604800 ? "warn" : null),
      fact("Version", one.version || null),
      fact("Release", one.release || null),
      fact("Address", one.endpoint.replace("https://", ""))));
};

const members = ({ status, rates }) => [node("h2", {}, "Members"),
  node("ul", { class: "cards plain-list" }, status.members.map(one => member(one, rates[one.name], status.findings)))];

// One member above its quota stops the writes of the whole cluster, so the fullest one is shown.
const quota = ({ status, quotas }) => {
  const size = one => quotas[one.name].countsFreePages ? one.dbSize : one.dbSizeInUse, share = one => size(one) / quotas[one.name].bytes;
  const fullest = status.members.filter(one => one.isMember && one.dbSize !== undefined && quotas[one.name]?.bytes > 0).sort((a, b) => share(b) - share(a))[0];
  if (!fullest) return [node("h2", {}, "Storage quota"), remark("No member reports its size and its quota.")];
  const used = share(fullest), isHigh = used >= 0.8;
  return [node("h2", {}, "Storage quota"), node("div", { class: "card" },
    node("p", {}, node("strong", { class: isHigh ? "failure" : null }, Math.floor(used * 100) + " % used"),
      `: ${bytes(size(fullest))} of ${bytes(quotas[fullest.name].bytes)} on ${fullest.name}, the fullest member`),
    node("progress", { value: used.toFixed(3), max: 1, class: isHigh ? "bad" : null, "aria-label": "Share of the quota in use" }),
    remark("At 100 %, the cluster refuses writes. Old revisions count until they are compacted."
      + (size(fullest) > fullest.dbSizeInUse ? ` Defragmentation would free ${bytes(fullest.dbSize - fullest.dbSizeInUse)}.` : "")))];
};

const signs = { good: "✓", warn: "!", bad: "✕", info: "•" }, recentEvents = 8;
const timelineEvents = ({ timeline }) => [...timeline,
  ...knownBackups.map(one => ({ time: one.time, severity: "info", text: `Full backup to ${one.target} (${bytes(one.bytes)}, ${one.state})` }))
].sort((a, b) => a.time - b.time).reverse();
const eventList = events => node("ol", { class: "events" }, events.map(event => node("li", { class: event.severity },
  node("span", { class: "quiet" }, moment(event.time)), node("span", { class: "mark", "aria-hidden": true }, signs[event.severity]), node("span", {}, event.text))));

// The page of the member that the address names.
const memberPage = ({ status, rates, timeline }) => {
  const one = status.members.find(one => location.hash === memberLink(one.name).hash);
  if (!one) return [node("h2", {}, "Member"), remark("This cluster has no such host.")];
  const findings = status.findings.filter(finding => finding.host === one.name);
  const events = timeline.filter(event => event.subject.split(" ").slice(1).includes(one.name)).reverse();
  return [node("h2", {}, "Member " + one.name), node("ul", { class: "cards plain-list" }, member(one, rates[one.name], status.findings),
    node("li", { class: "card" }, node("h3", {}, "Raft and unit"), node("dl", {},
      fact("Member ID", one.id ?? null), fact("Term", one.term ?? null), fact("Applied index", one.appliedIndex ?? null),
      fact("Revision", one.revision ?? null), fact("Unit", one.unit ?? null)))),
  node("h2", {}, "Findings"), node("div", { class: "card" }, findingList(findings) || remark("There is no finding about this host.")),
  node("h2", {}, "Events"), node("div", { class: "card" }, events.length ? eventList(events) : remark("Nothing has happened yet."))];
};

const watchers = ({ rates }) => table("Watchers by member", ["Member", "Watchers"],
  Object.entries(rates).map(([name, one]) => [name, digits(one.watchers)])) || remark("No member has reported its watchers yet.");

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
  "move-leader": "Transferring leadership", "migrate": "Migrating to another engine", "recover": "Disaster recovery", "restore": "Restoring a backup",
  "replace": "Replacing a member", "space": "Reclaiming space", "reboot": "Rebooting a host", "leader": "Transferring leadership"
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
      node("div", {}, node("h3", {}, "Latest steps on the hosts"),
        node("ol", { class: "steps" }, one.steps.filter(step => step.step !== "record").slice(-6).map(step => item(step.phase, [node("strong", {}, step.host + " "), words(step.step)], step.result)))),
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

const audit = ({ audit: records }) => records.length ? [node("div", { class: "card wide log", tabindex: "0", role: "region", "aria-label": "Audit log" },
  node("table", {}, node("thead", {}, node("tr", {}, ["Time", "Host", "User", "Step", "Result"].map(title => node("th", { scope: "col" }, title)))),
    node("tbody", {}, records.slice().reverse().map(one => node("tr", {}, node("td", { class: "time" }, moment(one.time)), node("td", {}, one.host || ""),
      node("td", {}, one.who || ""), node("td", { class: "what" }, words(one.step) + (one.phase === "failed" ? " (failed)" : "")), node("td", { class: "long" }, one.result || ""))))))] : [];

const notes = ({ status, backupAge }) => {
  const all = [...status.drift, ...status.notes];
  if (backupAge !== undefined) all.unshift(`the last verified backup is ${age(backupAge)} old`);
  return all.length ? [node("h2", {}, "Notes"), node("ul", { class: "plain" }, all.map(note => node("li", {}, sentence(note))))] : [];
};

// Only changed parts are drawn again, so that screen readers and selections are not disturbed.
const parts = {
  verdict, observed, operation, members, quota, growth, notes, audit, watchers, "member-view": memberPage,
  timeline: cluster => eventList(timelineEvents(cluster).slice(0, recentEvents)),
  earlier: cluster => eventList(timelineEvents(cluster).slice(recentEvents))
};
let state = { clusters: [] };
const draw = newState => {
  state = newState;
  const [cluster] = state.clusters;
  byID("waiting").hidden = Boolean(cluster);
  byID("cluster").hidden = !cluster;
  document.title = cluster ? `${cluster.status.level === "HEALTHY" ? "✓" : "!"} ${cluster.status.cluster} ${cluster.status.level}` : "Covey";
  if (!cluster) return;
  for (const [name, make] of Object.entries(parts)) {
    const probe = node("div", {}, make(cluster));
    if (probe.innerHTML !== byID(name).innerHTML) byID(name).replaceChildren(...probe.childNodes);
  }
  for (const name of ["earlier", "audit"]) byID(name).parentNode.hidden = !byID(name).textContent;
};

addEventListener("hashchange", () => draw(state));

let heard = Date.now();
const connect = () => {
  const source = new EventSource("events?token=" + token);
  const handlers = { state: draw, plots: records => { series.clear(); addPoints(records); }, point: addPoints, alive: () => {} };
  for (const [name, act] of Object.entries(handlers)) source.addEventListener(name, event => {
    heard = Date.now();
    byID("lost").hidden = true;
    act(JSON.parse(event.data));
  });
  return source;
};
let events = connect();
setInterval(() => {
  if (Date.now() - heard < 25000 && events.readyState !== EventSource.CLOSED) return;
  byID("lost").textContent = `No updates since ${clock(heard / 1000)}, so this page is out of date. `
    + "The process that serves it has stopped, is unreachable, or needs a new link.";
  byID("lost").hidden = false;
  if (events.readyState === EventSource.CLOSED) events = connect();
}, 2000);
