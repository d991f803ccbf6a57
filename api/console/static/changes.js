// Finds the commit that changed a query's answer, and shows what changed between two times.

import { byId, h, table } from "./dom.js";
import { act } from "./server.js";

const output = byId("changes");
let newest = 0; // only the newest request may show its result

export function clearChanges() {
  newest += 1;
  output.replaceChildren();
}

async function request(name, fields, waiting, draw) {
  const own = (newest += 1);
  output.replaceChildren(h("p", { class: "muted small" }, waiting));
  const shown = await act(name, fields).then(
    (found) => h("div", {}, draw(found), found.notes.map((each) => h("p", { class: "muted small" }, each))),
    (error) => h("p", { class: "notice bad", role: "alert" }, error.message),
  );
  if (own === newest) output.replaceChildren(shown);
}

const answerText = ({ rows, error }) =>
  error ? `ERROR: ${error}` : rows.map((row) => row.map((each) => each ?? "NULL").join(", ")).join("; ") || "no rows";

/** `time_s`: a time before the change, or 0 to search back from now. */
export function findChange(cluster, sql, time_s) {
  request("when", { cluster, sql, time_s }, "Searching the history with temporary clones…", (found) => {
    const line = (label, side) => h("tr", {}, h("td", {}, `${label} ${side.time}`), h("td", {}, answerText(side)));
    const undo = h("pre", {}, `sixfold undo --cluster ${cluster} --at '${found.old.time}' --to '${found.new.time}' --max-transactions 1 --merge`);
    const { committed, is_exact } = found.transactions ?? {};
    const shared = `This span has ${is_exact ? committed : "an unknown number of"} transactions, so the undo refuses to run.`;
    const onclick = () => compare(cluster, found.old.time_s, found.new.time_s, undo);
    return [
      table("The change", ["Time", "Answer"], [line("Until", found.old), line("From", found.new)]),
      ...(is_exact && committed <= 1 ? [] : [h("p", {}, shared)]),
      undo,
      h("button", { id: "show-change", onclick }, "Show what changed"),
    ];
  });
}

function tableRow({ schema, table: name, inserted, updated, deleted, only_in, columns_differ, also_changed = [] }) {
  const changed = [...(columns_differ ? ["columns"] : []), ...also_changed].join(", ");
  const note = { old: " (dropped)", new: " (created)" }[only_in] ?? (changed && ` (${changed} changed)`);
  return h("tr", {}, [`${schema}.${name}${note}`, inserted, updated, deleted].map((each) => h("td", {}, each)));
}

/** `to_s`: 0 for now. `footer` is shown below the result. */
export function compare(cluster, time_s, to_s = 0, footer = null) {
  request("diff", { cluster, time_s, to_s }, "Comparing two temporary clones…", ({ schema, tables }) => [
    schema && h("pre", {}, schema),
    tables.length ? table("Changed rows", ["Table", "Inserted", "Updated", "Deleted"], tables.map(tableRow)) : h("p", {}, "No rows differ."),
    footer,
  ]);
}
