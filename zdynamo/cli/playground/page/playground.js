// The playground's controls. Each changes the run, has the server replay it, and stores it in the URL.

import { byId, html, setText } from "./page/dom.js";
import { addEntry, currentFragment, decodeRun, fragmentOf, urlOf } from "./links.js";
import { Playback } from "./playback.js";
import { linksOf } from "./stage.js";
import { View, offer } from "./view.js";

const FREE_PLAY = {
  title: "Free play",
  introduction: "Put a key, and then click a node or a link to break it. Time stops between actions, so press Wait to see the nodes react.",
  variants: [],
};
const COUNTS = ["1", "2", "3", "4", "5", "6"];
const WRITES = { counter: ["add"], set: ["add", "remove"] };  // By kind of bucket. The others have put.
const WAIT_MS = 1_000;

const [requestForm, setupForm] = ["request", "setup"].map(name => byId(`${name}-form`));
const view = new View(index => playback.stopAt(index), action => act(() => [action]));
const playback = new Playback(view, showControls);
let presets = new Map();
let recording = null;
let shown = { fragment: "", preset: "" };  // The link to the recording, and the experiment that the page names.
let lesson = "";  // Empty once the run differs from its preset.
let queue = Promise.resolve();
let isUndoing = false;  // The browser has yet to go back, so `history.state` is outdated.

/** Run changes one at a time, so that each builds on the last. After an error, the previous run remains. */
function change(task) {
  isUndoing = false;
  byId("main").ariaBusy = "true";
  const mine = queue = queue.then(task).then(() => showError(""), error => showError(error.message)).then(() => {
    if (queue !== mine) return;  // The controls show a later change.
    if (recording) showSetup(recording.run.setup);
    byId("preset").value = shown.preset;
    byId("undo").ariaDisabled = !history.state?.canUndo;
    byId("main").ariaBusy = "false";
  });
}

function showError(message) {
  byId("error").hidden = !message;
  setText(byId("error"), message && `${message[0].toUpperCase()}${message.slice(1)}.`);
}

async function fetchJson(path, options) {
  const response = await fetch(path, options).catch(() => {
    throw new Error("the playground does not respond: run zdynamo playground again");
  });
  const body = await response.json();
  if (!response.ok) throw new Error(body.error.message);
  return body;
}

async function replay(body, newLesson = "") {
  recording = await fetchJson("run", { method: "POST", body });
  lesson = newLesson;
  view.load(recording);
  playback.load(recording.steps);
}

/** Describe the shown run for the history. A run that is playing counts as finished. */
const currentEntry = () => ({ ...shown, step: playback.isPlaying ? Infinity : playback.index });

/** Replay a run of the reader's own. The page names an experiment only if the run continues that `preset`. */
async function edit(run, preset = "") {
  const previous = currentEntry();
  await replay(JSON.stringify(run));
  shown = { fragment: fragmentOf(recording.run), preset };
  addEntry(previous, shown);
  showExperiment(preset);
}

/** Open `preset=NAME&variant=NUMBER`, `run=ENCODED` or an empty run. The argument is an entry of the history. */
async function open({ fragment, preset: continued = "", step = 0 }) {
  const link = new URLSearchParams(fragment), name = link.get("preset") ?? "";
  const variants = presets.get(name)?.variants ?? [], index = (link.get("variant") ?? 1) - 1, variant = variants[index];
  if (name && !variant) throw new Error("this link names an unknown experiment: choose one from the list");
  const next = variants[index + 1];
  if (variant) await replay(JSON.stringify(variant.run), variant.lesson + (next ? ` Next, compare "${next.label}".` : ""));
  else await replay(link.has("run") ? decodeRun(link.get("run")) : "{}");
  shown = { fragment, preset: name || continued };
  showExperiment(shown.preset, variant);
  playback.stopAt(step);
}

const openUrl = () => open({ ...history.state, fragment: currentFragment() });

function showExperiment(name, variant = null) {
  const preset = presets.get(name) ?? FREE_PLAY, hadFocus = byId("variants").contains(document.activeElement);
  byId("main").dataset.preset = name;
  setText(byId("title"), preset.title);
  setText(byId("introduction"), preset.introduction);
  byId("variants").replaceChildren(...preset.variants.map((each, index) => html("button", {
    "aria-pressed": String(each === variant), onclick: () => go(`preset=${name}&variant=${index + 1}`),
  }, each.label)));
  if (hadFocus) (byId("variants").querySelector("[aria-pressed=true]") ?? byId("play")).focus();
}

function go(fragment) {
  change(async () => {
    const previous = currentEntry();
    await open({ fragment });
    addEntry(previous, shown);
  });
}

/** Continue the run from the current step until at least `waitMs` later. `actionsIn` returns the actions for a frame. */
function act(actionsIn, waitMs = 0) {
  change(async () => {
    const { run, steps, frames } = recording, current = steps[playback.index];
    // If the last action is still playing, the new one follows its effects instead of racing them.
    const { at_ms: atMs, actions: kept, frame } = playback.isPlaying && current.actions === run.actions.length ? steps.at(-1) : current;
    const added = actionsIn(frames[frame]).map(action => ({ ...action, at_ms: atMs }));
    const edited = edit(
      { setup: run.setup, actions: [...run.actions.slice(0, kept), ...added], end_ms: atMs + waitMs },
      kept === run.actions.length ? shown.preset : "");
    playback.stop();
    await edited;
    // Play from the last of the added actions, so that the next one cannot replace it.
    playback.play(recording.steps.findIndex(step => added.length ? step.actions === kept + added.length : step.at_ms > atMs));
  });
}

/** Divide the nodes into exactly the chosen sides, which may need the repair of earlier cuts. */
function split() {
  const side = byId("sides").value.split(" | ")[0].split(" ");
  const isCutWithinSide = ({ one, other, fault }) => fault === "cut" && side.includes(one) === side.includes(other);
  act(frame => [...linksOf(frame).some(isCutWithinSide) ? [{ kind: "heal" }] : [], { kind: "split", side }]);
}

function changeSetup() {
  const form = new FormData(setupForm), enabled = form.getAll("mechanism");
  const nodes = Number(form.get("nodes")), n = Math.min(form.get("n"), nodes), bucket = form.get("bucket");
  const without = [...setupForm.elements.mechanism].map(box => box.value).filter(name => !enabled.includes(name));
  const setup = {
    seed: Number(form.get("seed")), nodes, n, r: Math.min(form.get("r"), n), w: Math.min(form.get("w"), n),
    bucket, strict: !form.has("sloppy"), without, failover: form.has("failover"),
  };
  change(async () => {
    const { run } = recording;
    // The actions cannot be repeated with other nodes or another data type.
    const isCompatible = nodes === run.setup.nodes && WRITES[bucket] === WRITES[run.setup.bucket];
    await edit(isCompatible ? { ...run, setup } : { setup });
    playback.stopAt(0);
  });
}

function showSetup(setup) {
  const fields = setupForm.elements;
  for (const [name, most] of [["nodes", COUNTS.length], ["n", setup.nodes], ["r", setup.n], ["w", setup.n]]) {
    offer(fields[name], COUNTS.slice(0, most));
  }
  for (const name of ["seed", "nodes", "n", "r", "w", "bucket"]) fields[name].value = setup[name];
  fields.sloppy.checked = !setup.strict;
  fields.failover.checked = setup.failover;
  requestForm.elements.node.closest("label").hidden = setup.failover;
  for (const box of fields.mechanism) box.checked = !setup.without.includes(box.value);
  // Enter presses the form's first button, so that one is always the bucket's main write.
  const writes = WRITES[setup.bucket] ?? ["put"], { write, remove, value } = requestForm.elements;
  write.value = writes[0];
  setText(write, writes[0] === "put" ? "Put" : "Add");
  remove.hidden = !writes.includes("remove");
  value.defaultValue = setup.bucket === "counter" ? "1" : "milk";  // Shown until the reader types a value.
}

/** List the ways to divide the nodes in two, as in "a b | c d e", with the most even first. */
function splitsOf(names) {
  const subsets = names.reduce((found, name) => [...found, ...found.map(subset => [...subset, name])], [[]]);
  const isFirstSide = side => 2 * side.length < names.length || (2 * side.length === names.length && side[0] === names[0]);
  return subsets.filter(side => side.length && isFirstSide(side))
    .sort((one, other) => other.length - one.length || one.join().localeCompare(other.join()))
    .map(side => [...side, "|", ...names.filter(name => !side.includes(name))].join(" "));
}

function showControls() {
  const names = Object.keys(recording.frames[recording.steps[playback.index].frame].processes);
  offer(requestForm.elements.node, names);
  offer(byId("sides"), splitsOf(names));
  byId("split").ariaDisabled = names.length < 2;
  setText(byId("lesson"), playback.isAtEnd ? lesson : "");
}

requestForm.addEventListener("submit", event => {
  event.preventDefault();
  const request = { kind: event.submitter.value, ...Object.fromEntries(new FormData(requestForm)) };
  act(() => [request]);
});
setupForm.addEventListener("change", () => setupForm.reportValidity() && changeSetup());
setupForm.addEventListener("submit", event => event.preventDefault());
for (const kind of ["heal", "join", "purge"]) byId(kind).addEventListener("click", () => act(() => [{ kind }]));
byId("split").addEventListener("click", ({ target }) => target.ariaDisabled === "true" || split());
byId("wait").addEventListener("click", () => act(() => [], WAIT_MS));
byId("preset").addEventListener("change", ({ target }) => go(target.value && `preset=${target.value}`));
byId("undo").addEventListener("click", () => {
  if (isUndoing || !history.state?.canUndo) return;
  isUndoing = true;
  history.back();
});
byId("reset").addEventListener("click", () => change(async () => {
  await edit({ setup: recording.run.setup });
  playback.stopAt(0);
}));
byId("share").addEventListener("click", ({ target }) => navigator.clipboard.writeText(urlOf(shown.fragment)).then(() => {
  setText(target, "Copied");
  target.addEventListener("blur", () => setText(target, "Copy link"), { once: true });
}, () => showError("the browser refused to copy: copy the link from the address bar")));
byId("export").addEventListener("click", () => {
  const href = URL.createObjectURL(new Blob([recording.test], { type: "text/x-python" }));
  html("a", { href, download: "test_playground_run.py" }).click();
  URL.revokeObjectURL(href);
});
window.addEventListener("popstate", () => change(openUrl));

change(async () => {
  presets = new Map(Object.entries(await fetchJson("presets")));
  byId("preset").append(...[...presets].map(([value, { title }], index) => html("option", { value }, `${index + 1}. ${title}`)));
  await openUrl().catch(async error => {  // An invalid link leaves an empty run under its message.
    history.replaceState(null, "", "#");
    await openUrl();
    throw error;
  });
});
