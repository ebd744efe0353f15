// The views that `covey ui` reads with the viewer's identity: keys, leases, clients and backups.

// The link's redirect delivers the token. Unlike a cookie, this storage is not shared with other ports.
const deliveredToken = location.hash.match(/^#token=([0-9a-f]{48})$/)?.[1];
if (deliveredToken) {
  localStorage.setItem("token", deliveredToken);
  history.replaceState(null, "", "/");
}
const token = localStorage.getItem("token") || "";

const query = async (name, parameters) => {
  const response = await fetch(`query/${name}?` + new URLSearchParams({ ...parameters, token }));
  if (!response.ok) throw new Error((await response.text()).trim());
  const result = await response.json();
  if (result.error) throw new Error(result.error);
  return result;
};

// Returns an element that will show the result of a query, or why it failed.
const load = (name, parameters, render) => {
  const element = node("div", { "aria-busy": "true", tabindex: -1 }, remark("Loading …"));
  query(name, parameters).then(render)
    .catch(error => node("p", { class: "failure", role: "status" }, "Not available: ", sentence(error.message)))
    .then(content => {
      element.replaceChildren(node("div", {}, content));
      element.removeAttribute("aria-busy");
    });
  return element;
};
// The content is created on opening, and removed on closing.
const disclosure = (label, make) => {
  const summary = node("summary", {}, label), element = node("details", {}, summary);
  element.ontoggle = () => {
    summary.nextSibling?.remove();
    if (element.open) element.append(make());
  };
  return element;
};
const showMore = make => button("Show more", event => {
  const content = make();
  event.target.replaceWith(content);
  content.focus({ preventScroll: true });
});

// Keys and values travel as hexadecimal. Invisible characters are escaped, so that they cannot disguise a key.
const toHex = text => [...new TextEncoder().encode(text)].map(byte => byte.toString(16).padStart(2, "0")).join("");
const readable = (hex, keepsLines) => {
  const data = Uint8Array.from(hex.match(/../g) || [], pair => parseInt(pair, 16));
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data)
      .replace(/\p{C}/gu, letter => keepsLines && "\n\t".includes(letter) ? letter : toHex(letter).replace(/../g, "\\x$&"));
  } catch {
    return [...data].map(byte => byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "\\x" + byte.toString(16).padStart(2, "0")).join("");
  }
};

const keyValue = (key, revision) => load("value", { key, revision }, result => [node("pre", { tabindex: 0 }, readable(result.value, true)),
  result.bytes > result.value.length / 2 ? remark(`Only the first ${bytes(result.value.length / 2)} are shown.`) : null]);
const lastWriter = key => load("writer", { key }, line => node("p", { class: "writer" },
  `${line.call} by ${line.user || line.certificate || "an unnamed client"} from ${line.from} at ${line.ts} (revision ${line.revision})`));
const keyDetails = key => load("history", { key }, ({ versions, isCompacted }) => [
  table("History of " + readable(key), ["Version", "Revision", "Size", "Lease", "Value"], versions.map(one =>
    [one.version, one.revision, bytes(one.bytes), one.lease || "none", disclosure("Show value", () => keyValue(key, one.revision))])),
  isCompacted ? remark("Older versions have been compacted.") : versions.at(-1).version > 1 ? remark("Older versions are not shown.") : null,
  disclosure("Last writer", () => lastWriter(key))]);

const entrySize = ({ isPrefix, keys, sampledKeys, sampledBytes }) => (isPrefix ? counted(keys, "key") + ", " : "")
  + (keys > sampledKeys ? "about " + bytes(sampledBytes / sampledKeys * keys) : bytes(sampledBytes));
const keyTree = (prefix, isTop, from = "") => load("keys", { key: prefix, from }, page => [
  isTop && !from && page.user ? remark(`Reading as ${page.user}.` + (page.isRestricted ? " Only the keys that this user may read are shown." : "")) : null,
  page.entries.length ? null : remark(from ? "No more keys." : "No keys."),
  page.entries.map(entry => disclosure(
    [node("bdi", {}, readable(entry.key.slice(isTop ? 0 : prefix.length) || entry.key)), " ", node("span", { class: "size quiet" }, entrySize(entry))],
    () => entry.isPrefix ? keyTree(entry.key, false) : keyDetails(entry.key))),
  page.next ? showMore(() => keyTree(prefix, isTop, page.next)) : null]);

const leaseKeys = id => load("lease", { id }, ({ count, keys }) => [
  remark(counted(count, "key") + (count > keys.length ? `, of which ${keys.length} are shown` : "")),
  keys.map(key => disclosure(node("bdi", {}, readable(key)), () => keyDetails(key)))]);
const leaseList = offset => load("leases", { offset }, ({ count, leases }) => [offset ? null : remark(counted(count, "lease")),
  table("Leases", ["Lease", "Expires in", "Granted TTL", "Keys"], leases.map(one =>
    [node("code", {}, one.id), one.left < 0 ? "expired" : age(one.left), age(one.granted), disclosure("Show keys", () => leaseKeys(one.id))])),
  offset + leases.length < count ? showMore(() => leaseList(offset + leases.length)) : null]);

const clientList = () => load("clients", {}, ({ members, clients }) => [
  remark(`Measured for two seconds on ${members.join(", ")}. A busy watcher makes few calls, and is sent many bytes.`),
  table("Busiest clients", ["Certificate", "Address", "Connections", "Calls/s", "From client/s", "To client/s"], clients.map(one =>
    [one.name || "none", one.address, one.connections, digits(one.calls), bytes(one.received), bytes(one.sent)]))]);

// In the form that `--at` accepts.
const timestamp = seconds => node("code", {}, new Date(seconds * 1000).toJSON()?.replace(".000", ""));
// The last listing, for the timeline.
let knownBackups = [];
const backupList = () => load("backups", {}, ({ periods, backups, problems }) => {
  knownBackups = backups.sort((a, b) => b.time - a.time);
  return [problems.map(problem => node("p", { class: "failure" }, sentence(problem))),
    remark(periods.length ? "These ranges follow from the names of the files. To read them: covey backup verify" : "No restorable backup was found."),
    table("Restorable ranges", ["Restorable from", "To", "Revisions", "Timeline", "Target"],
      periods.map(one => [timestamp(one.from), timestamp(one.to), one.revisions, one.timeline, one.target])),
    table("Full backups", ["Full backup", "Taken", "Size", "State", "Target"],
      backups.map(one => [node("code", {}, one.name), moment(one.time), bytes(one.bytes), one.state, one.target]))];
});

const views = { keys: () => keyTree(toHex(byID("prefix").value), true), leases: () => leaseList(0), clients: clientList, backups: backupList };
const refresh = name => byID(name + "-result").replaceChildren(views[name]());
const route = () => {
  const isMember = location.hash.startsWith("#member/");
  const current = Object.keys(views).find(name => location.hash === "#" + name) || (isMember ? "member" : "overview");
  byID("member-view").hidden = !isMember;
  for (const link of document.querySelectorAll("nav a")) {
    link.setAttribute("aria-current", link.hash === "#" + current ? "page" : "false");
    byID(link.hash.slice(1) + "-view").hidden = link.hash !== "#" + current;
  }
  if (current in views) refresh(current);
};
for (const name of Object.keys(views)) byID(name + "-view").querySelector("form").onsubmit = event => { event.preventDefault(); refresh(name); };
addEventListener("hashchange", route);
route();
if (token) {
  if (location.hash !== "#backups") refresh("backups");
  setInterval(() => { if (!document.hidden) refresh("backups"); }, 300000);
}
