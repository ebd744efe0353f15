"use strict";
// Elements and formats. `node` inserts strings only as text nodes, so data from the cluster cannot inject markup.

const byID = id => document.getElementById(id);
const assign = (element, attributes, ...content) => {
  for (const [key, value] of Object.entries(attributes)) if (value !== null && value !== false) element.setAttribute(key, value);
  element.append(...content.flat(Infinity).filter(part => part !== null && part !== undefined));
  return element;
};
const node = (name, ...rest) => assign(document.createElement(name), ...rest);
const drawn = (name, ...rest) => assign(document.createElementNS("http://www.w3.org/2000/svg", name), ...rest);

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
  : seconds >= 120 ? Math.floor(seconds / 60) + " minutes" : counted(Math.max(0, Math.floor(seconds)), "second");
const clock = seconds => new Date(seconds * 1000).toLocaleTimeString("en-GB");
const moment = seconds => {
  const then = new Date(seconds * 1000);
  return then.toDateString() === new Date().toDateString() ? clock(seconds)
    : then.toLocaleDateString("en-GB", { day: "numeric", month: "short" }) + " " + clock(seconds);
};

// Wraps shell commands in their own element, so that one click selects them. After a colon the match includes the arguments; inside a
// sentence it covers only the command name.
const command = new RegExp("((?<=: |: .* or +)(?:covey|journalctl) (?:(?! +or |\\. )[^;,])+"
  + "|covey (?:(?:certs|member|op|backup|ca|recover|artifact|operator) )?[a-z-]+"
  + "(?: -f [^ ;,]+)?)");
const sentence = text => text.split(command).map((part, index) => index % 2 ? node("code", {}, part) : part).filter(part => part !== "");

const counted = (count, noun) => count.toLocaleString("en") + " " + noun + (count === 1 ? "" : "s");
const remark = text => node("p", { class: "quiet" }, sentence(text));
const button = (label, onclick) => Object.assign(node("button", { type: "button" }, label), { onclick });
const table = (label, titles, rows) => rows.length ? node("div", { class: "wide", tabindex: 0, role: "region", "aria-label": label },
  node("table", {}, node("thead", {}, node("tr", {}, titles.map(title => node("th", { scope: "col" }, title)))),
    node("tbody", {}, rows.map(row => node("tr", {}, row.map(cell => node("td", {}, cell))))))) : null;
