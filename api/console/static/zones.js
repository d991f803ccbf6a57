// The zones, each with the chosen cluster's instances above its storage nodes.

import * as actions from "./actions.js";
import { byId, h, show, stateWord } from "./dom.js";
import { counted, size } from "./words.js";

const TONES = { running: "good", ok: "good", starting: "warn", paused: "warn", slow: "warn", draining: "warn", drained: "warn", stopped: "warn" };

export const zonesOf = (status) => [...new Set(status.processes.map((each) => each.az).filter(Boolean))].sort();

export function drawZones(state) {
  const { copies, copies_needed, copies_total, changes } = state.status;
  const repairs = changes ? `; ${counted(changes, "segment")} being replaced` : "";
  show(byId("copies"), copies != null && [
    Array.from({ length: copies_total }, (_, at) => h("i", { class: at < copies && "there" })),
    h("span", {}, copies_total === 1 ? `the only copy is ${copies ? "up" : "down"}; nothing can repair it` : `${copies} of ${copies_total} copies up; commits need ${copies_needed}${repairs}`),
  ]);
  show(byId("zones"), zonesOf(state.status).map((az) => zone(az, state)));
}

const sleeps = (process, cluster) => cluster.paused && !cluster.stopped && process.role === "instance";

function zone(az, { status, cluster, clusters }) {
  const here = status.processes.filter((each) => each.az === az);
  const others = clusters.filter((each) => each.name !== cluster.name).flatMap((each) => each.instances).filter((each) => each.az === az).map((each) => each.name);
  const running = here.filter((each) => each.state === "running" || sleeps(each, cluster)).length;
  const instances = here.filter((each) => each.role === "instance").map((each) => instance(each, status, cluster));
  const nodes = here.filter((each) => each.role === "storage").map((each) => node(each, status));
  const health = running === here.length ? stateWord("good", "up") : running ? stateWord("warn", `${running} of ${here.length} up`) : stateWord("bad", "down");
  return h("div", { class: running ? "card zone" : "card zone down", "data-key": az },
    h("div", { class: "heading" }, h("div", { class: "row" }, h("h3", {}, az), health),
      h("div", {}, switches(az, here.filter((each) => !sleeps(each, cluster)), " zone", others))),
    h("ul", { class: "instances" }, instances.length ? instances : h("li", { class: "none muted small" }, "No instance")),
    h("ul", { class: "nodes" }, nodes));
}

/** Start and Kill, as far as they would change something. The first one keeps its key, and so the focus. */
function switches(target, processes, noun = "", others = []) {
  const alive = processes.filter((each) => each.wanted !== "killed").map((each) => each.id);
  const button = (verb, kind, onclick) => h("button", { class: kind, "data-needs": "operate", "aria-label": `${verb}${noun} ${target}`, onclick }, verb + noun);
  return [
    processes.some((each) => each.wanted !== "running") && button("Start", "quiet wanted", () => actions.start(target)),
    alive.length > 0 && button("Kill", "quiet", () => actions.kill(target, [...alive, ...others])),
  ];
}

function instance(process, status, cluster) {
  const { id } = process;
  if (sleeps(process, cluster)) {
    return h("li", { class: "process", "data-key": id }, h("b", {}, id), h("span", { class: "muted small" }, "paused until a client connects"));
  }
  const report = status.instances.find((each) => each.id === id) ?? {};
  const { writes, serves } = cluster.instances.find((each) => each.name === id) ?? {};
  const runs = process.state === "running";
  const tone = runs ? (serves ? "good" : "warn") : TONES[process.state] ?? "bad";
  const role = report.follows ? "secondary" : writes ? "writer" : "reader";
  const load = [report.capacity && `${report.capacity.acus} ACU`, counted(report.connections ?? 0, "connection"), !writes && `lag ${report.lag_ms ?? 0} ms`].filter(Boolean).join(" · ");
  const remove = h("button", { class: "quiet", "data-key": "remove", "data-needs": "operate", "aria-label": `Remove ${id}`, onclick: () => actions.removeReader(id) }, "Remove");
  return h("li", { class: `process ${tone}${writes && serves && runs ? " writes" : ""}`, "data-key": id },
    h("div", { class: "heading" },
      h("div", { class: "row" }, h("b", {}, id), runs && h("span", { class: writes ? "tag strong" : "tag" }, role)),
      h("div", {}, !writes && !status.writer_group && remove, switches(id, [process]))),
    stateWord(tone, !runs ? process.state : serves ? load : process.detail || "starting"),
    h("span", { class: "muted small" }, [report.sql_address ?? process.detail, report.engine_version && [report.engine_version, ...report.extensions].join("+")].filter(Boolean).join(" · ")));
}

function node(process, status) {
  const report = status.nodes.find((each) => each.id === process.id) ?? {};
  const word = process.state !== "running" ? process.state : report.draining ? "draining" : report.health ?? "starting";
  const tone = TONES[word] ?? "bad";
  return h("li", { class: `process ${tone}`, "data-key": process.id },
    h("div", { class: "heading" }, h("span", {}, h("b", {}, process.id), h("span", { class: "muted small" }, " storage")),
      h("div", {}, switches(process.id, [process]))),
    stateWord(tone, word === "ok" && report.free_bytes != null ? `${size(report.free_bytes)} free` : word),
    process.state === "running" && report.why && h("span", { class: "muted small" }, report.why));
}
