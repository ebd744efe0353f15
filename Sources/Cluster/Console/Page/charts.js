// Charts with a line per member. The pointer or the arrow keys select a time, and the legend shows the values at that time.

const metrics = [["Writes per second", digits], ["Reads per second", digits], ["Write latency, p99", span], ["Disk sync latency, p99", span],
  ["Data", bytes], ["Leader changes", digits]];
const ranges = [[300, "5 minutes"], [3600, "1 hour"], [21600, "6 hours"], [86400, "24 hours"]];
const frame = { left: 58, right: 318, top: 8, bottom: 118 };
// Points are at least `pointSeconds` apart. A line is interrupted where they are more than `gapSeconds` apart.
const pointSeconds = 20, gapSeconds = 75;
const series = new Map();

// Decodes the records of `ClusterRates`. A negative value means that nothing was measured.
const decodePoints = text => {
  const view = new DataView(Uint8Array.from(atob(text), letter => letter.charCodeAt(0)).buffer);
  return Array.from({ length: view.byteLength / 32 }, (_, index) => ({
    time: view.getUint32(index * 32, true), values: metrics.map((_, column) => view.getFloat32(index * 32 + 4 + column * 4, true))
  }));
};

const roundUp = value => {
  const unit = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 8, 10].find(factor => factor * unit >= value) * unit;
};

const chart = ([title, format], column) => {
  const svg = drawn("svg", { viewBox: "0 0 340 140", role: "slider", tabindex: 0, "aria-label": title + ", by time" });
  const cursor = drawn("line", { class: "cursor", y1: frame.top, y2: frame.bottom }), legend = node("p", { class: "legend" });
  let lines = [], begin = 0, end = 1, selected = null;
  const x = time => frame.left + (time - begin) / (end - begin) * (frame.right - frame.left);

  const select = wanted => {
    selected = wanted === null ? null : Math.round(Math.max(begin, Math.min(end, wanted)));
    const time = selected ?? end;
    const values = lines.map(({ name, points }) => {
      const distance = point => Math.abs(point.time - time), nearest = points.reduce((a, b) => distance(b) < distance(a) ? b : a);
      return name + ": " + (distance(nearest) < pointSeconds && nearest.values[column] >= 0 ? format(nearest.values[column]) : "—");
    });
    assign(cursor, { x1: x(time), x2: x(time), visibility: selected === null ? "hidden" : "visible" });
    assign(svg, { "aria-valuemin": begin, "aria-valuemax": end, "aria-valuenow": time, "aria-valuetext": moment(time) + ": " + values.join(", ") });
    legend.replaceChildren(node("span", { class: "quiet" }, moment(time)), ...lines.map((line, index) => node("span", {},
      drawn("svg", { viewBox: "0 0 18 8", "aria-hidden": true }, drawn("path", { class: line.style, d: "M0 4H18" })), values[index])));
  };
  svg.onpointermove = event => {
    const point = new DOMPoint(event.clientX, event.clientY).matrixTransform(svg.getScreenCTM().inverse());
    select(begin + (point.x - frame.left) / (frame.right - frame.left) * (end - begin));
  };
  svg.onpointerleave = svg.onblur = () => select(null);
  svg.onkeydown = event => {
    const step = Math.max(pointSeconds, (end - begin) / 60), time = selected ?? end;
    const target = { ArrowLeft: time - step, ArrowRight: time + step, Home: begin, End: end }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    select(target);
  };

  const update = (...data) => {
    [lines, begin, end] = data;
    const top = roundUp(Math.max(format === span ? 0.001 : 2, ...lines.map(line => Math.max(...line.points.map(point => point.values[column])))));
    const y = value => frame.bottom - value / top * (frame.bottom - frame.top);
    const path = points => points.map((point, index) => {
      const before = points[index - 1], place = x(point.time).toFixed(1) + " " + y(point.values[column]).toFixed(1);
      const isJoined = before && before.values[column] >= 0 && point.time - before.time <= gapSeconds;
      return point.values[column] < 0 ? "" : isJoined ? "L" + place : `M${place}L${place}`;
    }).join("");
    const tick = end - begin < 3600 ? 60 : (end - begin) / 4, ticks = [];
    for (let time = Math.ceil(begin / tick) * tick; time <= end; time += tick) ticks.push(time);
    svg.replaceChildren(
      ...[0, top / 2, top].flatMap(value => [drawn("line", { x1: frame.left, x2: frame.right, y1: y(value), y2: y(value) }),
        drawn("text", { x: frame.left - 6, y: y(value) + 4, "text-anchor": "end" }, value ? format(value) : "0")]),
      ...ticks.map(time => drawn("text", { x: x(time), y: frame.bottom + 16, "text-anchor": "middle" }, clock(time).slice(0, 5))),
      ...lines.map(line => drawn("path", { class: line.style, d: path(line.points) })), cursor);
    select(selected);
  };
  return { update, element: node("li", { class: "card plot" }, node("h3", {}, title), svg, legend) };
};

const charts = metrics.map(chart);
const drawCharts = () => {
  const end = Math.max(0, ...[...series.values()].map(points => points.at(-1)?.time ?? 0)), begin = end - Number(byID("range").value);
  const lines = [...series.keys()].sort().map((name, index) => ({
    name, style: "line" + index % 7, points: series.get(name).filter(point => point.time >= begin)
  })).filter(line => line.points.length);
  byID("metrics").hidden = !lines.length;
  for (const one of charts) one.update(lines, begin, end);
};
const addPoints = records => {
  for (const [name, text] of Object.entries(records)) series.set(name, (series.get(name) || []).concat(decodePoints(text)).slice(-86400 / pointSeconds));
  drawCharts();
};
byID("charts").append(...charts.map(one => one.element));
byID("range").append(...ranges.map(([value, label]) => node("option", { value, selected: value === 3600 }, label)));
byID("range").onchange = drawCharts;
