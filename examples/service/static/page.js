import { openTerminal } from "./terminal.js";

const $ = (selector, parent = document) => parent.querySelector(selector);
const fromTemplate = (id) => $(id).content.firstElementChild.cloneNode(true);
const instances = new Map(); // by conversation, the sandbox's instance at the last turn
let selected = location.hash.slice(1);
let closeTerminal = () => {};

// A sandbox chooses its output, file names and diffs, so they are never parsed as HTML. Invisible characters are
// spelled out, because some of them reorder the text around them.
function setText(element, text) {
  element.textContent = text.replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);
  return element;
}

const urlOf = (path) => `conversations${path}${path.includes("?") ? "&" : "?"}user=${encodeURIComponent($("#user").value)}`;

async function send(method, path, body) {
  const headers = { "Content-Type": "application/json" };
  const response = await fetch(urlOf(path), { method, headers, body: JSON.stringify(body) });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw { reason: response.statusText, message: JSON.stringify(problem.detail), ...problem };
}

const request = async (method, path, body) => (await send(method, path, body)).json();

async function* messagesOf(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await reader.read()).done; ) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}

function showError({ reason = "Error", message = "", remedy = "Check kubectl port-forward, and the service's log." }) {
  setText($("#error strong"), reason);
  setText($("#error span"), message);
  setText($("#error p"), remedy);
  $("#error").hidden = false;
}

// Runs an action, and shows the lines that it returns. A failed action is never repeated: its command may have run.
async function act(action) {
  const focused = document.activeElement;
  $("#controls").disabled = true;
  $("#error").hidden = true;
  setText($("#output"), "Working…");
  const lines = await action().catch(showError);
  setText($("#output"), (lines ?? []).filter(Boolean).join("\n"));
  await Promise.all([showConversations(), showCheckpoints()]).catch(showError);
  $("#controls").disabled = false;
  focused.focus();
}

async function select(name) {
  selected = name;
  closeTerminal();
  $("#terminal").replaceChildren();
  $("#preview").hidden = true;
  $("#preview").src = "about:blank";
  history.replaceState(null, "", `#${name}`);
}

const selectedPath = () => `/${encodeURIComponent(selected)}`;
const post = (action, body) => request("POST", `${selectedPath()}/${action}`, body);
const describeStopped = (commands) => commands.map((command) => `Stopped: ${command}`);

async function showConversations() {
  const links = (await request("GET", "")).map(({ name, awake, parent }) => {
    const link = fromTemplate("#link");
    setText($("span", link), name);
    setText($("small", link), (awake ? "awake" : "asleep") + (parent ? `, fork of ${parent}` : ""));
    link.ariaCurrent = name === selected;
    link.onclick = () => act(() => select(name));
    return link;
  });
  $("#conversations").replaceChildren(...links);
}

async function showCheckpoints() {
  $("#conversation").hidden = !selected;
  $("#welcome").hidden = Boolean(selected);
  setText($("#name"), selected);
  $("#checkpoints").replaceChildren();
  const all = selected ? await request("GET", `${selectedPath()}/checkpoints`) : [];
  // An automatic save counts as a part of the turn that follows it, so that Undo takes back a long turn whole.
  const checkpoints = all.filter((checkpoint, index) => !isAutomatic(checkpoint) || !continuesTurn(all[index + 1]));
  checkpoints.forEach((checkpoint, index) => {
    const card = checkpointCard(checkpoint, checkpoints[index - 1]?.number ?? 0);
    $("details", card).open = checkpoint === checkpoints.at(-1);
    $("#checkpoints").prepend(card);
  });
}

const continuesTurn = (checkpoint) => checkpoint && !checkpoint.promoted_from && !checkpoint.rewound_to;
const isAutomatic = (checkpoint) => continuesTurn(checkpoint) && !checkpoint.note;

function titleOf(checkpoint) {
  if (checkpoint.promoted_from) return "Best of three";
  if (checkpoint.rewound_to) return `Back to #${checkpoint.rewound_to}`;
  return checkpoint.note ?? "Automatic save";
}

function checkpointCard(checkpoint, previous) {
  const card = fromTemplate("#checkpoint");
  setText($("b", card), `#${checkpoint.number}`);
  setText($("span", card), titleOf(checkpoint));
  setText($("time", card), new Date(checkpoint.saved_at).toLocaleTimeString());
  const diffPath = `${selectedPath()}/diff?checkpoint=${checkpoint.number}&since=${previous}`;
  $("details", card).ontoggle = ({ target }) => target.open && showDiff($("pre", card), diffPath).catch(showError);
  $("[name=undo]", card).disabled = !previous;
  $("[name=undo]", card).onclick = () => act(() => undo(previous));
  $("[name=fork]", card).onclick = () => act(() => post("forks", { checkpoint: checkpoint.number }).then(select));
  return card;
}

async function showDiff(element, path) {
  const { patch, warning } = await request("GET", path);
  const lines = [warning, ...(patch || "No changes.").split("\n")].filter(Boolean);
  const tags = { "+": "ins", "-": "del" };
  element.replaceChildren(...lines.map((line) => setText(document.createElement(tags[line[0]] ?? "span"), line)));
}

async function undo(checkpoint) {
  const { stopped } = await post("undo", { checkpoint });
  if (!$("#preview").hidden) await showPreview(); // which starts the server again
  return [`The files are back at #${checkpoint}.`, ...describeStopped(stopped)];
}

async function runTurn(fields) {
  const command = fields.get("command");
  let output = "";
  let result = {};
  for await (result of messagesOf(await send("POST", `${selectedPath()}/turns`, { command }))) {
    output += result.output ?? "";
    setText($("#output"), `$ ${command}\n${output}`);
  }
  if (!result.checkpoint) throw result;
  const { instance, exit_code } = result;
  if (!$("#preview").hidden) await showPreview();
  $("#turn").reset();
  const wasReplaced = instances.has(selected) && instances.get(selected) !== instance;
  instances.set(selected, instance);
  const notice = wasReplaced && "The sandbox woke up with its files, but without its processes.";
  return [notice, `$ ${command}`, output.trimEnd(), exit_code && `Exit code ${exit_code}`];
}

async function runAttempts(fields) {
  const { winner, stopped } = await post("attempts", { commands: fields.getAll("command"), test: fields.get("test") });
  if (winner === null) return ["No attempt passed the test."];
  if (!$("#preview").hidden) await showPreview();
  return [`Attempt ${winner + 1} passed the test, and was kept.`, ...describeStopped(stopped)];
}

async function showPreview() {
  $("#preview").src = await post("preview");
  $("#preview").hidden = false;
}

function showTerminal() {
  closeTerminal();
  closeTerminal = openTerminal($("#terminal"), urlOf(`${selectedPath()}/terminal`), showError);
}

async function deleteConversation() {
  if (!confirm(`Delete ${selected} and its forks, with all files?`)) return;
  const path = selectedPath();
  await select(""); // or the terminal would report the loss of its sandbox
  await request("DELETE", path);
}

function onSubmit(form, action) {
  form.onsubmit = (event) => {
    event.preventDefault();
    const fields = new FormData(form); // before act() disables the form, which would omit its fields
    act(() => action(fields));
  };
}

onSubmit($("#turn"), runTurn);
onSubmit($("#attempts"), runAttempts);
$("#new").onclick = () => act(() => request("POST", "").then(select));
$("#delete").onclick = () => act(deleteConversation);
$("#open-terminal").onclick = showTerminal;
$("#open-preview").onclick = () => showPreview().catch(showError);
$("#user").onchange = () => act(() => select(""));
setInterval(() => showConversations().catch(showError), 10_000);
act(() => select(selected));
