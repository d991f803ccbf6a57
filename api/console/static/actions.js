// What the buttons do: ask the user, send the action, and say what came of it.

import { byId, h } from "./dom.js";
import { act } from "./server.js";
import { moment } from "./words.js";

const TOAST_MS = 7_000;
const TOASTS_MAX = 3;

/** A message in the corner. One that `stays` must be closed by the user. */
export function toast(text, { bad = false, stays = bad } = {}) {
  const close = h("button", { class: "quiet", onclick: () => note.remove() }, "Close");
  const note = h("div", { class: bad ? "card bad" : "card" }, h("span", {}, text), close);
  byId("toasts").append(note);
  if (byId("toasts").children.length > TOASTS_MAX) byId("toasts").firstChild.remove();
  if (!stays) setTimeout(() => note.remove(), TOAST_MS);
}

/** Open the dialog. `send` gets the form's values and returns the text of a toast. Its error stays in the dialog. */
function ask({ title, text, fields = [], verb, destroys = false, stays = false }, send) {
  const dialog = byId("dialog");
  const problem = h("p", { class: "notice bad", role: "alert" });
  const cancel = h("button", { type: "button", autofocus: !fields.length, onclick: () => dialog.close() }, "Cancel");
  const confirm = h("button", { id: "confirm", class: destroys ? "primary danger" : "primary" }, verb);
  const form = h("form", {}, h("h2", { id: "dialog-title" }, title), h("p", { class: "muted" }, text),
    fields, problem, h("div", { class: "row" }, cancel, confirm));
  const isShown = () => dialog.open && form.isConnected;
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (confirm.ariaDisabled) return;
    [confirm.ariaDisabled, confirm.textContent, cancel.textContent, problem.textContent] = ["true", "Working…", "Hide", ""];
    try {
      toast(await send(Object.fromEntries(new FormData(form))), { stays });
      if (isShown()) dialog.close();
    } catch (error) {
      if (isShown()) problem.textContent = error.message;
      else toast(error.message, { bad: true });
    }
    [confirm.ariaDisabled, confirm.textContent, cancel.textContent] = [null, verb, "Cancel"];
  };
  dialog.replaceChildren(form);
  dialog.showModal();
}

const nameField = (label) =>
  h("label", {}, label, h("input", { name: "name", required: true, autocomplete: "off", autocapitalize: "off", spellcheck: "false" }));

const choice = (label, name, anyOne, values) =>
  h("label", {}, label, h("select", { name }, h("option", { value: "" }, anyOne), values.map((each) => h("option", {}, each))));

const asOf = (time_s) => (time_s ? `as it was at ${moment(time_s)}` : "as it is now");

/** `role`: "writer" for a cluster's first instance, else "reader". */
export function addInstance(cluster, role, zones) {
  const text = role === "reader" && "A reader copies nothing. It answers queries, and takes over if the writer is lost.";
  const fields = [choice("Zone", "az", "The one with the fewest instances", zones)];
  ask({ title: `Add a ${role} to ${cluster}`, text, fields, verb: `Add ${role}` }, async ({ az }) => {
    const added = await act("add-reader", { cluster, az });
    return `${added.instance} starts in ${added.az}.`;
  });
}

export function removeReader(instance) {
  const text = "Its clients lose their connections. The data stays.";
  ask({ title: `Remove ${instance}?`, text, verb: "Remove", destroys: true }, async () => {
    await act("remove-reader", { instance });
    return `${instance} is removed.`;
  });
}

export function failOver(cluster, readers) {
  const text = "The writer becomes a reader. Clients have to connect again; no commit is lost.";
  const fields = [choice("New writer", "to", "The best reader", readers)];
  ask({ title: `Fail over ${cluster}?`, text, fields, verb: "Fail over" }, async ({ to }) => {
    return `${(await act("failover", { cluster, to })).writer} takes over.`;
  });
}

export function clone(cluster, time_s = 0) {
  const text = `A new cluster begins as ${cluster}, ${asOf(time_s)}. No data is copied.`;
  ask({ title: `Clone ${cluster}`, text, fields: [nameField("Name of the clone")], verb: "Clone" }, async ({ name }) => {
    await act("clone", { cluster, name: name.trim(), time_s });
    return `${name} starts.`;
  });
}

export function snapshot(cluster, time_s = 0) {
  const text = `It keeps ${cluster} ${asOf(time_s)}, until you delete the snapshot.`;
  const fields = [nameField("Name of the snapshot")];
  ask({ title: `Take a snapshot of ${cluster}`, text, fields, verb: "Take snapshot" }, async ({ name }) => {
    await act("snapshot", { cluster, name: name.trim(), time_s });
    return `${name} keeps ${cluster}.`;
  });
}

export function remove(cluster) {
  const text = "There is no way back. Its clones and snapshots stay.";
  const fields = [nameField(`Type ${cluster} to confirm`)];
  ask({ title: `Delete ${cluster}?`, text, fields, verb: "Delete", destroys: true }, async ({ name }) => {
    if (name.trim() !== cluster) throw new Error(`Type ${cluster} to delete it.`);
    await act("delete", { cluster });
    return `${cluster} is deleted.`;
  });
}

export function backtrack(cluster, time_s) {
  const text = "Clients have to connect again. Later changes are kept for the window, so another backtrack can lead forward again.";
  const title = `Take ${cluster} back to ${moment(time_s)}?`;
  ask({ title, text, verb: "Backtrack", destroys: true, stays: true }, async () => {
    const done = await act("backtrack", { cluster, time_s });
    return `${cluster} goes on ${asOf(time_s)}. A backtrack to ${moment(done.left_s)} undoes this.`;
  });
}

/** `ids`: the processes that the target stands for, in all clusters. */
export function kill(target, ids) {
  const text = `SIGKILL ends ${ids.join(", ")}. Nothing restarts until you press Start.`;
  ask({ title: `Kill ${target}?`, text, verb: "Kill", destroys: true }, async () => {
    return `Killed ${(await act("kill", { target })).processes.join(", ")}.`;
  });
}

const complain = (error) => toast(error.message, { bad: true });

export const start = (target) => act("start", { target }).then(() => toast(`${target} starts.`), complain);

export const startCluster = (cluster) => act("start-cluster", { cluster }).then(() => toast(`${cluster} starts.`), complain);
