// Finds the transaction that changed a query's answer, and shows what changed between two times.

import { byId, h, table } from "./dom.js";
import { read } from "./server.js";
import { inLocalTime } from "./words.js";

const output = byId("changes");
let newest = 0; // only the newest request may show its result

export function clearChanges() {
  newest += 1;
  output.replaceChildren();
}

async function request(name, fields, waiting, draw) {
  const own = (newest += 1);
  output.replaceChildren(h("p", { class: "muted small" }, waiting));
  const shown = await read(name, fields).then(
    (found) => h("div", {}, draw(found), found.notes.map((each) => h("p", { class: "muted small" }, inLocalTime(each)))),
    (error) => h("p", { class: "notice bad", role: "alert" }, error.message),
  );
  if (own === newest) output.replaceChildren(shown);
}

const answerText = ({ rows, error }) =>
  error ? `ERROR: ${error}` : rows.map((row) => row.map((each) => each ?? "NULL").join(", ")).join("; ") || "no rows";

/** `time_s`: a time before the change, or 0 to search back from now. */
export function findChange(cluster, sql, time_s) {
  request("when", { cluster, sql, time_s }, "Searching the history with temporary clones…", (found) => {
    const line = (label, side) => h("tr", {}, h("td", {}, `${label} ${inLocalTime(side.time)}`), h("td", {}, answerText(side)));
    const answers = table("The change", ["Time", "Answer"], [line("Until", found.old), line("From", found.new)]);
    return [answers, ...(found.transaction ? ofTransaction(cluster, found) : ofSpan(cluster, found))];
  });
}

const undoCommand = (cluster, options) => h("pre", {}, `sixfold undo --cluster ${cluster} ${options} --merge`);

function ofTransaction(cluster, { transaction, before, after }) {
  const undo = ({ id }) => undoCommand(cluster, `--transaction ${id}`);
  const show = (each) => () => showDiff({ cluster, transaction: each.id }, undo(each));
  const row = (label) => (each) =>
    h("tr", {}, [label, inLocalTime(each.time), each.id, h("button", { onclick: show(each) }, "Show")].map((cell) => h("td", {}, cell)));
  const rows = [...before.map(row("Before")), row("The change")(transaction), ...after.map(row("After"))];
  return [
    table("Transactions in commit order", ["Transaction", "Time", "ID", "Changes"], rows),
    undo(transaction),
    h("button", { id: "show-change", onclick: show(transaction) }, "Show what changed"),
  ];
}

function ofSpan(cluster, found) {
  const undo = undoCommand(cluster, `--at '${found.old.time}' --to '${found.new.time}' --max-transactions 1`);
  const { committed, is_exact } = found.transactions ?? {};
  const shared = `This span has ${is_exact ? committed : "an unknown number of"} transactions, so the undo refuses to run.`;
  const onclick = () => showDiff({ cluster, time_s: found.old.time_s, to_s: found.new.time_s }, undo);
  return [
    ...(is_exact && committed <= 1 ? [] : [h("p", {}, shared)]),
    undo,
    h("button", { id: "show-change", onclick }, "Show what changed"),
  ];
}

function tableRow({ schema, table: name, inserted, updated, deleted, only_in, columns_differ, also_changed = [] }) {
  const changed = [...(columns_differ ? ["columns"] : []), ...also_changed].join(", ");
  const note = { old: " (dropped)", new: " (created)" }[only_in] ?? (changed && ` (${changed} changed)`);
  return h("tr", {}, [`${schema}.${name}${note}`, inserted, updated, deleted].map((each) => h("td", {}, each)));
}

/** Compares the cluster at that time with its current state. */
export const compare = (cluster, time_s) => showDiff({ cluster, time_s }, null);

/** `footer` is shown below the result. */
function showDiff(fields, footer) {
  request("diff", fields, "Comparing two temporary clones…", ({ schema, tables }) => [
    schema && h("pre", {}, schema),
    tables.length ? table("Changed rows", ["Table", "Inserted", "Updated", "Deleted"], tables.map(tableRow)) : h("p", {}, "No rows differ."),
    footer,
  ]);
}
