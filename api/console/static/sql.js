// The place to run SQL, and its results.

import { toast } from "./actions.js";
import { byId, h, showInstances, table, valueCell } from "./dom.js";
import { forgetDrafts, loadDraft, saveDraft } from "./drafts.js";
import { act } from "./server.js";
import { counted } from "./words.js";

const [form, statement, instance, database, run, results] = ["sql", "statement", "sql-instance", "database", "run", "results"].map(byId);

let state = null;

export function drawSql(newest) {
  const isOther = state?.cluster.number !== newest.cluster.number;
  if (!state) forgetDrafts([newest.cluster, ...newest.clusters]);
  state = newest;
  if (isOther) restore();
  showInstances(instance, "the writer", state.cluster);
  byId("sql-title").textContent = `SQL on ${state.cluster.name}`;
  database.placeholder = state.status?.instances.find((each) => each.login)?.login.database ?? "database";
}

const typed = () => ({ sql: statement.value, instance: instance.value, database: database.value.trim() });

/** Each cluster has its own text, so a statement never moves to another cluster by itself. */
async function restore() {
  const { you, cluster } = state;
  form.reset();
  results.replaceChildren();
  const draft = await loadDraft(you, cluster);
  if (!draft || statement.value || cluster.number !== state.cluster.number) return;
  [statement.value, database.value] = [draft.sql, draft.database];
  showInstances(instance, "the writer", state.cluster, draft.instance);
}

function drawResult({ columns, rows, count, tag, fate }) {
  const unsaved = fate && h("span", { class: "muted" }, ` (${fate})`);
  if (!columns) return h("p", {}, h("code", { class: fate && "muted" }, tag), unsaved);
  const shown = rows.length < count ? `The first ${rows.length.toLocaleString("en")} of ` : "";
  return h("div", {}, table("Rows", columns, rows.map((row) => h("tr", {}, row.map(valueCell)))),
    h("p", { class: "muted small" }, shown + counted(count, "row"), unsaved));
}

/** PostgreSQL quotes a line, and puts ^ below the error. These two lines need a fixed width, and must not wrap. */
const problem = (text) =>
  h("div", { class: "notice bad" }, text.split(/^(LINE \d+: .*\n *\^)\n?/m).map((part, at) => (at % 2 ? h("pre", {}, part) : part)));

async function answerTo(fields) {
  try {
    const answer = await act("sql", fields);
    return [
      h("p", { class: "notice bad" }, answer.outcome && h("b", {}, answer.outcome)),
      ...answer.results.map(drawResult),
      ...answer.notes.map((each) => h("p", { class: "notice" }, each)),
      problem(answer.error),
      h("p", { class: "muted small" }, `${answer.instance}, ${Math.round(answer.took_s * 1000)} ms`),
    ];
  } catch (error) {
    return [problem(error.message)];
  }
}

form.onsubmit = async (event) => {
  event.preventDefault();
  if (run.ariaDisabled) return;
  if (state.gone) return results.replaceChildren(problem(`${state.gone} Nothing was run.`));
  const { name, number } = state.cluster;
  run.ariaDisabled = "true";
  results.replaceChildren(h("p", { class: "muted" }, "Running…"));
  const answer = await answerTo({ cluster: name, ...typed() });
  if (number === state.cluster.number) results.replaceChildren(...answer);
  else toast(`The script on ${name} has ended. ${answer.filter((each) => each.matches(".notice")).map((each) => each.textContent).join(" ")}`, { stays: true });
  if (form.contains(document.activeElement)) form.parentElement.scrollIntoView({ block: "nearest" });
  run.ariaDisabled = null;
};

form.oninput = form.onchange = () => saveDraft(state.you, state.cluster, typed());

statement.onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
};
