// The life cycle of every event that a component sends to Python (ariacluster_ui/vue_component.py).
// An event is a numbered request. It waits for a connection, is sent again after a lost one, and ends with its answer.
// Python runs each number once.
//
// A button only emits its event: `$emit("drain", id)`. A form adds its `submission`, which gets the error, and maybe a
// function that gets the answer's `{ result, error }`: `$emit("save", values, submission, done)`.
import { reactive, watch } from "vue";
import { t } from "@/i18n.js";
import { onMessage, showToast, state } from "@/state.js";
import { showUnderWay } from "@/under_way.js";

// An action ends with an error after this long without a connection. Socket.IO has tried three times by then.
const GIVE_UP_MS = 10000;

const unanswered = new Map(); // the requests by number
let lastNumber = 0;

// Return the state of a form's action. `error` has a `text`, a `field` and a `code`.
// `fields` has the names of the fields that show their own errors; see FieldNote.vue.
export const newSubmission = () => reactive({ busy: false, error: null, fields: new Set() });

// Begin a request. `emit` sends it, and `owner` is the id of the NiceGUI element.
export function request(emit, { owner, event, isAction }, argument = null, submission = null, done = null) {
  const json = JSON.stringify(argument);
  const key = [owner, event, isAction && json].join();
  const earlier = [...unanswered.values()].find((other) => other.key === key);
  if (isAction && (earlier?.isWanted || submission?.busy)) return;
  // An action that the user tries again keeps its number, because the first try may have arrived.
  // A query replaces the earlier one.
  unanswered.delete(earlier?.number);
  const number = isAction && earlier ? earlier.number : (lastNumber += 1);
  const begun = {
    number,
    key,
    owner,
    isAction,
    submission,
    done,
    isWanted: true, // whether it is sent again after a lost connection
    wasSent: !!earlier?.wasSent,
    send: () => emit({ number, argument: JSON.parse(json) }),
    hideUnderWay: isAction ? showUnderWay() : null,
  };
  unanswered.set(number, begun);
  if (submission) Object.assign(submission, { busy: true, error: null });
  proceed(begun);
}

// Send the request if there is a connection. Socket.IO would queue it otherwise, and even send it after a Cancel.
function proceed(pending) {
  clearTimeout(pending.timer);
  if (state.socketConnected) {
    pending.wasSent = true;
    pending.send();
  } else if (pending.isAction) {
    const error = { text: t(pending.wasSent ? "action.unknown" : "action.not_sent") };
    pending.timer = setTimeout(() => end(pending, { error }), GIVE_UP_MS);
  }
}

// Stop sending the request, and showing it as under way. It stays among the `unanswered`, for an answer that comes late.
function release(pending) {
  if (!pending.isWanted) return;
  pending.isWanted = false;
  clearTimeout(pending.timer);
  pending.hideUnderWay?.();
  if (pending.submission) pending.submission.busy = false;
}

function end(pending, { result = null, error = null }) {
  release(pending);
  if (pending.submission) pending.submission.error = error;
  else if (error) showToast({ text: error.text, tone: "error" });
  pending.done?.({ result, error });
}

// Give up the requests of a form that the user has closed, or of an `owner` that has left the page.
// If one has already arrived and fails, a toast shows its error.
export function abandon(submissionOrOwner) {
  for (const pending of unanswered.values()) {
    if (![pending.submission, pending.owner].includes(submissionOrOwner)) continue;
    release(pending);
    pending.submission = null;
  }
}

onMessage("answer", (answer) => {
  const pending = unanswered.get(answer.number);
  unanswered.delete(answer.number);
  if (pending) end(pending, answer);
});

watch(
  () => state.socketConnected,
  () => [...unanswered.values()].filter((pending) => pending.isWanted).forEach(proceed),
  { flush: "sync" },
);
