// Requests to the api process. Each carries the cookie and the proof; api/console/sessions.py says why both.

const LOOK_MS_MAX = 8_000;
const ACT_MS_MAX = 120_000;

export class Refused extends Error {
  /** `status`: that of HTTP, or 0 without an answer. */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

async function post(path, fields, waitMs) {
  let response, answer;
  try {
    response = await fetch(`/console/${path}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Sixfold-Proof": localStorage.getItem("proof") ?? "" },
      body: JSON.stringify(fields),
      signal: AbortSignal.timeout(waitMs),
    });
    answer = await response.json();
  } catch {
    throw new Refused(0, "The console's server is not responding.");
  }
  if (!response.ok) throw new Refused(response.status, answer.error);
  return answer;
}

export const look = (name, fields) => post(`do/${name}`, fields, LOOK_MS_MAX);

export const act = (name, fields) => post(`do/${name}`, fields, ACT_MS_MAX);

export async function signIn(code) {
  localStorage.setItem("proof", (await post("sign-in", { code }, LOOK_MS_MAX)).proof);
}

export async function signOut() {
  await post("sign-out", {}, LOOK_MS_MAX);
  localStorage.removeItem("proof");
}
