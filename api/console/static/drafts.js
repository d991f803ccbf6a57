// Keeps the SQL that a user has typed for each cluster in the browser's storage.
//
// All users of the browser share that storage, so the text is encrypted with a key that only its user's sessions get.
// Browsers offer encryption only on HTTPS and localhost; elsewhere nothing is stored.

import { look } from "./server.js";

const IV_BYTES = 12;
const PREFIX = "draft ";

let key = null; // a promise
let saved = Promise.resolve(); // so that an older text never overwrites a newer one

const nameOf = (user, cluster) => `${PREFIX}${cluster.number} ${user.id}`;

function ownKey() {
  key ??= look("draft-key", { number: 0 })
    .then((answer) => crypto.subtle.importKey("raw", Uint8Array.from(answer.key), "AES-GCM", false, ["encrypt", "decrypt"]));
  return key.catch((error) => {
    key = null;
    throw error;
  });
}

export function saveDraft(user, cluster, draft) {
  if (!isSecureContext) return;
  saved = saved.then(async () => {
    const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
    const sealed = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, await ownKey(), new TextEncoder().encode(JSON.stringify(draft)));
    localStorage.setItem(nameOf(user, cluster), JSON.stringify([...iv, ...new Uint8Array(sealed)]));
  }).catch(() => localStorage.removeItem(nameOf(user, cluster))); // an outdated text could lack its WHERE
}

/** Returns null if there is none that this user can read. */
export async function loadDraft(user, cluster) {
  try {
    const [own] = await Promise.all([ownKey(), saved]);
    const bytes = Uint8Array.from(JSON.parse(localStorage.getItem(nameOf(user, cluster))));
    const text = await crypto.subtle.decrypt({ name: "AES-GCM", iv: bytes.slice(0, IV_BYTES) }, own, bytes.slice(IV_BYTES));
    return JSON.parse(new TextDecoder().decode(text));
  } catch {
    return null;
  }
}

/** Deletes the drafts of all clusters but these. */
export function forgetDrafts(kept) {
  const isKept = (name) => kept.some((each) => name.startsWith(`${PREFIX}${each.number} `));
  Object.keys(localStorage).filter((name) => name.startsWith(PREFIX) && !isKept(name)).forEach((name) => localStorage.removeItem(name));
}
