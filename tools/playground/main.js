// The page: it draws what the worker reports, and sends it what visitors do.

const $ = (id) => document.getElementById(id);
const FLIGHT_MS = { fast: 200, full: 350, slow: 700, step: 700 };  // of a message, on the screen
const LOST_MS = 700;
const worker = new Worker("worker.js");
const servers = new Map();  // name -> its element, and what was typed there
const messages = new Map();  // number -> a message in flight
let cluster = null;  // the last state that the worker has reported
let speed = "full";

function describeLogs() {}  // the common drawing code calls these when a canvas changes its size
function requestDraw() {}

const act = (...action) => worker.postMessage({ action });

// --- what the worker says -------------------------------------------------------------------

worker.onmessage = ({ data }) => {
  if (data.progress !== undefined) showProgress(data);
  if (data.state) take(JSON.parse(data.state));
  if (data.files) showFiles(data.node, JSON.parse(data.files));
  if (data.history) open(data.history, "_blank", "noopener");
  if (data.address) share(data.address);
  if (data.notice) { $("notice").textContent = data.notice; $("notice").hidden = false; }
};

function showProgress({ progress, text }) {
  $("progress").value = progress;
  $("loading-text").textContent = text;
}

function take(state) {
  const isFirst = !cluster;
  cluster = state;
  const now = performance.now();
  for (const [number, ...rest] of state.messages) {
    if (rest.length === 3) {
      const [source, target, text] = rest;
      messages.set(number, { source, target, text, left: now });
    } else if (messages.has(number)) {
      Object.assign(messages.get(number), { hasArrived: rest[0], ended: now });
    }
  }
  for (const node of state.nodes) describeServer(node);
  for (const reply of state.shown) showReply(reply);
  if (!/^terminal| timer$/.test(state.latest)) $("latest").textContent = state.latest;
  checkLesson();
  if (!isFirst) return;
  $("loading").hidden = true;
  $("visit").hidden = false;
  requestAnimationFrame(draw);
}

// --- servers and their terminals ------------------------------------------------------------

function describeServer(node) {
  if (!servers.has(node.name)) servers.set(node.name, openServer(node.name));
  const { element, kill } = servers.get(node.name);
  element.className = `server ${node.up ? node.role : "down"}`;
  const role = node.up ? `${node.role || "starting"} · term ${node.term}` : "down";
  element.querySelector(".role").textContent = role;
  kill.textContent = node.up ? "Kill" : "Start";
  kill.dataset.do = node.up ? "kill" : "start";
}

function openServer(name) {
  const element = $("server").content.cloneNode(true).firstElementChild;
  element.querySelector("h3").textContent = name;
  element.querySelector(".prompt").textContent = `${name}>`;
  const input = element.querySelector("input"), lines = [];
  input.setAttribute("aria-label", `Command for ${name}`);
  let at = 0;
  element.querySelector("form").addEventListener("submit", (event) => {
    event.preventDefault();
    const line = input.value.trim();
    if (!line) return;
    lines.push(line);
    at = lines.length;
    input.value = "";
    write(name, `${name}> ${line}`, "asked");
    act("type", name, line);
  });
  input.addEventListener("keydown", (event) => {
    const by = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!by) return;
    event.preventDefault();
    at = Math.max(0, Math.min(lines.length, at + by));
    input.value = lines[at] ?? "";
  });
  element.querySelector(".buttons").addEventListener("click", ({ target }) => {
    const what = target.dataset.do;
    if (what === "files") worker.postMessage({ files: name });
    else if (what) act(what, name);
  });
  $("servers").append(element);
  return { element, kill: element.querySelector("[data-do=kill]"), log: element.querySelector(".log") };
}

function write(name, text, kind = "") {
  const output = servers.get(name).element.querySelector(".output");
  const line = document.createElement("div");
  line.textContent = text;  // never markup: it may come from anybody
  line.className = kind;
  output.append(line);
  while (output.childElementCount > 300) output.firstElementChild.remove();
  output.scrollTop = output.scrollHeight;
}

function showReply({ node, text, wire }) {
  if ($("bytes").checked && wire[0]) write(node, `→ ${wire[0]}`, "wire");
  if ($("bytes").checked && wire[1]) write(node, `← ${wire[1]}`, "wire");
  write(node, text, /^\(error\)|^Error|^Could not/.test(text) ? "error" : "");
}

function showFiles(name, files) {
  $("files-title").textContent = `The files of ${name}`;
  $("files-list").replaceChildren(...files.flatMap(([file, size, bytes]) => {
    const title = document.createElement("p"), content = document.createElement("pre");
    title.textContent = `${file}: ${size.toLocaleString("en")} bytes, of which these are the last`;
    content.textContent = bytes;
    return [title, content];
  }));
  $("files").showModal();
}

// --- the picture ------------------------------------------------------------------------------

function places(width, height) {
  const names = cluster.nodes.map((node) => node.name), step = width / names.length;
  return new Map(names.map((name, at) => [name, {
    x: step * (at + 0.5), y: height * (at % 2 ? 0.3 : 0.68),
  }]));
}

function draw(now) {
  const [c, width, height] = prepare($("sky")), place = places(width, height);
  const radius = Math.min(34, width / cluster.nodes.length / 3);
  c.strokeStyle = colours.line;
  c.lineWidth = 1;
  const spots = [...place.values()];
  spots.forEach((one, at) => spots.slice(at + 1).forEach((other) => line(c, one.x, one.y, other.x, other.y)));
  for (const [number, message] of messages) if (!drawFlight(c, place, message, now)) messages.delete(number);
  for (const node of cluster.nodes) drawServer(c, node, place.get(node.name), radius);
  const highest = Math.max(1, ...cluster.nodes.map((node) => endOf(node.role ? node.log : node.disk)));
  for (const node of cluster.nodes) {
    const canvas = servers.get(node.name).log, count = Math.max(4, Math.floor(sizeOf(canvas).width / 21));
    drawLog(canvas, node, Math.max(1, highest - count + 1), count);
  }
  requestAnimationFrame(draw);
}

function drawServer(c, node, { x, y }, radius) {
  c.beginPath();
  c.arc(x, y, radius, 0, 7);
  c.fillStyle = node.role && node.up ? termFill(node.term, strengthOf(node)) : colours.down;
  c.fill();
  c.strokeStyle = node.role === "leader" ? colours.accent : colours.hatch;
  c.lineWidth = node.role === "leader" ? 3 : 1;
  c.stroke();
  c.fillStyle = colours.ink;
  c.textAlign = "center";
  c.font = font(13, 700);
  c.fillText(node.name, x, y - 6);
  c.font = font(11, 500);
  c.fillText(node.up ? node.role === "leader" ? "leader" : `term ${node.term}` : "down", x, y + 10);
  c.textAlign = "left";
}

/** Draws a message on its way; false when there is nothing more to draw. */
function drawFlight(c, place, message, now) {
  const from = place.get(message.source), to = place.get(message.target);
  if (!from || !to) return false;
  const flown = Math.min(1, (now - message.left) / FLIGHT_MS[speed]);
  const isLost = message.hasArrived === false;
  if (isLost && now - message.ended > LOST_MS) return false;
  if (!isLost && flown === 1 && message.hasArrived) return false;
  const share = isLost ? 0.5 : message.hasArrived ? flown : Math.min(flown, 0.85);
  const x = from.x + (to.x - from.x) * share, y = from.y + (to.y - from.y) * share;
  c.fillStyle = colourOfMessage(message.text);
  if (isLost) { c.font = font(14, 700); c.fillStyle = colours.bad; c.fillText("✕", x - 5, y); return true; }
  const isHeartbeat = / \[\] /.test(message.text) || /^appended/.test(message.text);
  c.beginPath();
  c.arc(x, y, isHeartbeat ? 3 : 6, 0, 7);
  c.fill();
  return true;
}

// --- lessons ------------------------------------------------------------------------------------

let lesson = 0, task = 0, notes = {};
const finished = new Set();

function beginLesson(number) {
  [lesson, task, notes] = [number, 0, {}];
  const { title, text, tasks, end } = LESSONS[number];
  $("lesson-title").textContent = `${number + 1}. ${title}`;
  $("lesson-text").textContent = text;
  $("lesson-end").textContent = end;
  $("tasks").replaceChildren(...tasks.map(([words]) => {
    const item = document.createElement("li");
    item.textContent = words;
    return item;
  }));
  showLesson();
}

function showLesson() {
  const isOver = task === LESSONS[lesson].tasks.length;
  if (isOver) finished.add(lesson);
  [...$("tasks").children].forEach((item, at) => {
    item.className = at < task ? "done" : at === task ? "now" : "";
  });
  $("lesson-end").hidden = !isOver;
  $("next-lesson").hidden = !isOver || lesson === LESSONS.length - 1;
  [...$("chapters").children].forEach((button, at) => {
    button.setAttribute("aria-current", String(at === lesson));
    button.classList.toggle("done", finished.has(at));
  });
}

function checkLesson() {
  const next = LESSONS[lesson].tasks[task];
  if (!next || !next[1](cluster, notes)) return;
  task += 1;
  showLesson();
}

$("chapters").append(...LESSONS.map(({ title }, number) => {
  const button = document.createElement("button");
  button.type = "button";
  button.textContent = number + 1;
  button.title = title;
  button.setAttribute("aria-label", `Lesson ${number + 1}: ${title}`);
  button.addEventListener("click", () => beginLesson(number));
  return button;
}));
$("next-lesson").addEventListener("click", () => beginLesson(lesson + 1));

// --- buttons --------------------------------------------------------------------------------------

for (const button of document.querySelectorAll("[name=speed]"))
  button.addEventListener("change", () => {
    speed = button.value;
    $("step").hidden = speed !== "step";
    worker.postMessage({ speed });
  });
$("step").addEventListener("click", () => worker.postMessage({ step: true }));
$("mend").addEventListener("click", () => act("mend"));
$("add").addEventListener("click", () => act("add"));
$("machine").addEventListener("click", () => worker.postMessage({ history: true }));
$("share").addEventListener("click", () => worker.postMessage({ share: true }));

async function share(address) {
  location.hash = address;
  try { await navigator.clipboard.writeText(location.href); } catch { return; }  // it stands in the address
  $("share").textContent = "Copied";
  setTimeout(() => { $("share").textContent = "Copy link"; }, 1500);
}

function changeTheme(name) {
  document.documentElement.dataset.theme = name;
  readColours();
  try { localStorage.setItem("leto-theme", name); } catch { /* a private window may keep nothing */ }
}
let kept = null;
try { kept = localStorage.getItem("leto-theme"); } catch { /* as above */ }
changeTheme(kept ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light"));
$("theme").addEventListener("click", () => changeTheme(colours.isDark ? "light" : "dark"));

beginLesson(0);
worker.postMessage({ begin: location.hash.slice(1) });
