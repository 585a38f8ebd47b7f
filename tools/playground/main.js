// The page: it shows the states that the worker reports, and sends the worker the visitor's actions.

const $ = (id) => document.getElementById(id);
const STATES_MAX = 3000;  // kept for the slider; two minutes of real time
const STORY_LINES = 9;
const ACTION_CONTROLS = "#repair, #faults, #bug, #add, #step, .server input, .server button:not([data-do=files])";
if (location.protocol === "file:") {
  $("loading-text").textContent = "Browsers run the playground only from a web server: use `make playground`.";
}
const worker = new Worker("worker.js", { type: "module" });
let states = [];  // of the current cluster, oldest first
let pastState = null;  // the state that the slider has selected; null in the present
let speed = "full";
let generation = 0;  // counts clusters, so that late reports about an earlier one are ignored

function describeLogs() {}  // the shared canvas helpers call these two after a resize
function requestDraw() {}

function act(...action) {
  pastState = null;
  worker.postMessage({ action });
}

// --- reports from the worker ------------------------------------------------------------------

worker.onmessage = ({ data }) => {
  if (data.progress !== undefined) showProgress(data);
  if (data.state && data.generation === generation) receiveState(JSON.parse(data.state));
  if (data.files) showFiles(data.node, JSON.parse(data.files));
  if (data.history) open(data.history, "_blank", "noopener");
  if (data.visit) copyLink(data.visit);
  if (data.isLinkDamaged) beginLesson(lessonIndex);
  if (data.notice) showNotice(data.notice);
  if (data.failure) showFailure(data.failure);
};
worker.onerror = () => showFailure("The playground's program could not be loaded.");

function showFailure(text) {
  if (location.protocol === "file:") return;
  $("progress").hidden = true;
  $("loading-text").textContent = `${text} Reload the page to try again.`;
}

function showProgress({ progress, text }) {
  if ($("progress").hidden) return;  // other downloads go on after one has failed
  $("progress").value = progress;
  $("loading-text").textContent = text;
}

function showNotice(text) {
  $("notice").textContent = text;
  $("notice").hidden = false;
}

/** Returns the first lines of the story, which describe a cluster that has started unseen. */
function opening(cluster) {
  const leader = leaderOf(cluster);
  return [
    `${cluster.nodes.length} servers have formed a cluster.`,
    ...leader ? [`${leader.name} leads term ${leader.term}, and sends heartbeats to the others.`] : [],
    "What happens next is explained here.",
  ];
}

function receiveState(cluster) {
  const previous = states.at(-1);
  const explained = speed === "slow" || speed === "step" ? cluster.messages : [];  // too many otherwise
  const news = [...cluster.sentences, ...explained.flatMap((message) => message.sentence ?? [])];
  cluster.story = [...previous?.story ?? opening(cluster), ...news].slice(-STORY_LINES);
  if (previous?.seconds === cluster.seconds) states.pop();
  states = [...states.slice(1 - STATES_MAX), cluster];

  updateMessages(cluster.messages);
  showServers(pastState ?? cluster);
  cluster.replies.forEach(showReply);
  showSimulatorControls(cluster);
  if (previous) {  // the first state of a linked visit has replies that have counted already
    checkTask(cluster);
    showInstructions(cluster);
    return;
  }
  $("loading").hidden = true;
  $("visit").hidden = false;
}

function showSimulatorControls({ hasFaults, hasBug, violation }) {
  setText($("faults"), hasFaults ? "Stop random faults" : "Start random faults");
  for (const control of document.querySelectorAll(ACTION_CONTROLS)) {
    control.disabled = Boolean(violation) || (control.id === "bug" && hasBug);
  }
  $("violation").hidden = !violation;
  if (!violation) return;
  const [property, explanation] = violation;
  setText($("violation"), `The simulator has stopped. Violated property: “${property}”. ${explanation}`
    + " (the last entries of the logs, as index@term). “Restart the lesson” begins anew.");
}

function drawFrame(now) {
  requestAnimationFrame(drawFrame);
  const cluster = pastState ?? states.at(-1);
  if (!cluster) return;
  drawDiagram($("diagram"), cluster, { isPresent: !pastState, speed, now });
  showLogs(document.querySelector("#logs table"), cluster);
  if ($("story").textContent !== cluster.story.join("")) {
    $("story").replaceChildren(...cluster.story.map((sentence) => createElement("li", sentence)));
  }
  setText($("clock"), `${cluster.seconds.toFixed(1)} s`);
  $("past").max = states.length - 1;
  if (!pastState) $("past").value = states.length - 1;
}

// --- lessons ------------------------------------------------------------------------------------

let lessonIndex = 0, taskIndex = 0, notes = {};
const finishedLessons = new Set();

function beginLesson(index) {
  generation += 1;
  [states, pastState] = [[], null];
  messages.clear();
  removeCards();
  $("notice").hidden = true;
  if (LESSONS[index].pausedTasks) setSpeed("step");
  else if (speed === "step") setSpeed("full");
  worker.postMessage({ restart: LESSONS[index].seed ?? 1, generation });
  openLesson(index);
}

function openLesson(index) {
  [lessonIndex, taskIndex, notes] = [index, 0, {}];
  const { title, text, tasks, end } = LESSONS[index];
  $("lesson-title").textContent = `${index + 1}. ${title}`;
  $("lesson-text").textContent = text;
  $("lesson-end").textContent = end;
  $("tasks").replaceChildren(...tasks.map(() => createElement("li")));
  showInstructions();
  showLessonProgress();
}

function showInstructions(cluster) {
  LESSONS[lessonIndex].tasks.forEach(([instruction], index) => {
    const current = index === taskIndex ? cluster : undefined;
    setText($("tasks").children[index], typeof instruction === "string" ? instruction : instruction(current, notes));
  });
}

function showLessonProgress() {
  const isFinished = taskIndex === LESSONS[lessonIndex].tasks.length, isLast = lessonIndex === LESSONS.length - 1;
  if (isFinished) finishedLessons.add(lessonIndex);
  [...$("tasks").children].forEach((item, index) => {
    item.className = index < taskIndex ? "done" : index === taskIndex ? "now" : "";
  });
  $("lessons").classList.toggle("begun", taskIndex > 0);
  $("lesson-end").hidden = !isFinished;
  $("next-lesson").hidden = !isFinished || isLast;
  $("onward").hidden = !isFinished || !isLast;
  [...$("chapters").children].forEach((button, index) => {
    button.setAttribute("aria-current", String(index === lessonIndex));
    button.classList.toggle("done", finishedLessons.has(index));
  });
}

function checkTask(cluster) {
  const { tasks, pausedTasks } = LESSONS[lessonIndex];
  if (!tasks[taskIndex]?.[1](cluster, notes)) return;
  taskIndex += 1;
  if (taskIndex === pausedTasks) setSpeed("full");
  showLessonProgress();
}

$("chapters").append(...LESSONS.map(({ title }, index) => {
  const button = createElement("button", index + 1);
  button.title = title;
  button.setAttribute("aria-label", `Lesson ${index + 1}: ${title}`);
  button.addEventListener("click", () => beginLesson(index));
  return button;
}));

// --- controls -------------------------------------------------------------------------------------

function setSpeed(newSpeed) {
  speed = newSpeed;
  if (speed !== "step") pastState = null;
  document.querySelector(`[name=speed][value=${speed}]`).checked = true;
  $("step").hidden = speed !== "step";
  worker.postMessage({ speed });
}

function showMessage({ offsetX, offsetY }) {
  const message = messageAt(offsetX, offsetY);
  if (!message) return;
  const earlierSpeed = speed;
  setSpeed("step");
  $("message-sentence").textContent = message.sentence;
  $("message-text").textContent = message.text;
  $("message").returnValue = "";
  $("message").onclose = () => {
    if ($("message").returnValue === "reset") act("reset", message.source, message.target);
    setSpeed(earlierSpeed);
  };
  $("message").showModal();
}

async function copyLink(visit) {
  const lesson = { lesson: lessonIndex + 1, task: taskIndex, notes: JSON.stringify(notes), speed };
  history.replaceState(null, "", `#${new URLSearchParams({ ...lesson, ...visit })}`);
  try { await navigator.clipboard.writeText(location.href); } catch { return; }  // the address bar has it
  $("share").textContent = "Copied";
  setTimeout(() => { $("share").textContent = "Copy link"; }, 1500);
}

function setTheme(name) {
  document.documentElement.dataset.theme = name;
  readColours();
}

const CLICK_HANDLERS = {
  "next-lesson": () => beginLesson(lessonIndex + 1),
  restart: () => beginLesson(lessonIndex),
  step: () => { pastState = null; worker.postMessage({ step: true }); },
  repair: () => act("mend"),
  faults: () => act("toggle faults"),
  bug: () => act("plant bug"),
  add: () => act("add"),
  history: () => worker.postMessage({ history: true }),
  share: () => worker.postMessage({ share: true }),
  theme: () => setTheme(colours.isDark ? "light" : "dark"),
  diagram: showMessage,
};
for (const [id, handler] of Object.entries(CLICK_HANDLERS)) $(id).addEventListener("click", handler);
for (const button of document.querySelectorAll("[name=speed]")) {
  button.addEventListener("change", () => setSpeed(button.value));
}
$("past").addEventListener("input", () => {
  setSpeed("step");
  pastState = states.slice(0, -1)[$("past").value] ?? null;
  showServers(pastState ?? states.at(-1));
});
// A link that is pasted into this tab differs only after the "#", so the browser does not load it.
addEventListener("popstate", () => location.reload());

/** Continues the lesson of the page's address, at the task and the speed that were copied. */
function openLink(link) {
  openLesson(LESSONS[link.get("lesson") - 1] ? link.get("lesson") - 1 : 0);
  const { tasks, pausedTasks } = LESSONS[lessonIndex], task = Number(link.get("task"));
  if (Number.isInteger(task) && task >= 0 && task <= tasks.length) taskIndex = task;
  try { notes = { ...JSON.parse(link.get("notes")) }; } catch { /* a damaged link has no notes */ }
  setSpeed(Object.hasOwn(FLIGHT_MS, link.get("speed")) ? link.get("speed") : taskIndex < pausedTasks ? "step" : "full");
  showLessonProgress();
}

setTheme(matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
openLink(new URLSearchParams(location.hash.slice(1)));
worker.postMessage({ begin: location.hash.slice(1) });
requestAnimationFrame(drawFrame);
