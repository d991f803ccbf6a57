// Charts of the last minutes, from the samples that the control plane keeps.

import { byId, h, show } from "./dom.js";
import { colour, failoverMarks, sizeOf } from "./plots.js";
import { look } from "./server.js";
import uPlot from "./uplot/uPlot.esm.js";
import { compact, localTime, size } from "./words.js";

const EVERY_S = 2.5;
const SPAN_S_MIN = 60;
const COLOURS = 4;
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);

const sum = (values) => values.reduce((a, b) => a + b, 0);
const most = (values) => Math.max(...values);

/** `total` makes the large figure of the lines' values. The scale reaches at least to `least`. */
const CHARTS = [
  { field: "acus", title: "Capacity and load", text: (n) => `${compact(n)} ACU`, least: 1, total: ([capacity]) => capacity },
  { field: "transactions", title: "Transactions", text: (n) => `${compact(n)}/s`, least: 10, total: sum },
  { field: "lag_ms", title: "Replica lag", text: (n) => (n < 1000 ? `${compact(n)} ms` : `${compact(n / 1000)} s`), least: 10, total: most },
  { field: "connections", title: "Connections", text: compact, least: 4, total: sum },
  { field: "bytes", title: "Space", text: size, least: 1024, total: most, incrs: POWERS_OF_TWO },
].map(withElements);

let asked = { number: 0, at_s: 0, failovers: [] };
let samples = { time_s: [] };

function withElements(chart) {
  const [caption, area] = [h("figcaption"), h("div", { class: "plot", "aria-hidden": "true" })];
  const figure = h("figure", { class: "card", id: `chart-${chart.field}` }, caption, area);
  byId("charts").append(figure);
  const made = { ...chart, caption, area, plot: null, style: "" };
  new ResizeObserver(() => area.clientWidth && made.plot?.setSize(sizeOf(area))).observe(area);
  return made;
}

export async function refreshCharts({ cluster: { name, number, capacity }, now_s, failovers }) {
  byId("chart-acus").hidden = !capacity.max_acu;
  const isOther = asked.number !== number;
  if (!isOther && Math.abs(now_s - asked.at_s) < EVERY_S) return;
  asked = { number, at_s: now_s, failovers };
  if (isOther) drawCharts({ time_s: [] });
  const found = await look("history", { cluster: name }).catch(() => null); // main.js reports what is away
  if (found && asked.number === number) drawCharts(found);
}

export function drawCharts(newest = samples) {
  samples = newest;
  if (!asked.number) return;
  for (const chart of CHARTS) {
    const lines = samples[chart.field] ?? {};
    const names = Object.keys(lines);
    const style = JSON.stringify([names, document.documentElement.dataset.theme]);
    const data = [samples.time_s, ...Object.values(lines)];
    if (style === chart.style) {
      chart.plot.setData(data);
    } else {
      chart.plot?.destroy();
      [chart.plot, chart.style] = [new uPlot(options(chart, names), data, chart.area), style];
    }
    describe(chart, names, chart.plot);
  }
}

/** The figures above a chart: those under the pointer, or else the newest. */
function describe(chart, names, { cursor, data: [times, ...lines] }) {
  const isPointed = cursor.left >= 0 && times[cursor.idx] != null;
  const values = lines.map((line) => line[isPointed ? cursor.idx : times.length - 1]).filter((each) => each != null);
  // An instance without a line keeps its place, and so each has one colour in all charts.
  const keys = names.map((name, at) => h("span", { class: "key", hidden: lines[at].every((each) => each == null) }, name));
  show(chart.caption,
    h("h2", { class: "muted small" }, chart.title, isPointed && ` at ${localTime(times[cursor.idx]).slice(11)}`),
    h("div", { class: "value" }, values.length ? chart.text(chart.total(values)) : "–"),
    h("div", { class: "muted small" }, keys, keys.every((each) => each.hidden) && "no samples"));
}

function options(chart, names) {
  const axis = { stroke: colour("--muted"), font: "10px system-ui, sans-serif", ticks: { show: false }, gap: 4 };
  const line = (_, at) => {
    const stroke = colour(`--series-${at % COLOURS}`);
    return { stroke, fill: `${stroke}1c`, width: 1.5, points: { show: false } };
  };
  return {
    ...sizeOf(chart.area),
    padding: [8, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { size: 6 } },
    hooks: { setCursor: [(plot) => describe(chart, names, plot)], draw: [failoverMarks(() => asked.failovers)] },
    series: [{}, ...names.map(line)],
    scales: {
      x: { range: () => [Math.min(samples.time_s[0] ?? Infinity, asked.at_s - SPAN_S_MIN), asked.at_s] },
      y: { range: (_, low, high) => [0, Math.max(chart.least, (high ?? 0) * 1.15)] },
    },
    axes: [
      { ...axis, size: 24, gap: 7, space: 40, incrs: [60, 120, 300, 600], grid: { show: false }, values: (_, times) => times.map((each) => localTime(each).slice(11, 16)) },
      { ...axis, size: 48, space: 26, ...(chart.incrs && { incrs: chart.incrs }), grid: { stroke: colour("--line"), width: 1 }, values: (_, values) => values.map((each) => chart.text(each)) },
    ],
  };
}
