// Runs the servers beside the page, so that drawing never waits for Python.

importScripts("pyodide.js");

const VERSION = "@@VERSION@@";
const FILES = JSON.parse('@@FILES@@');  // name -> bytes
const SLICE_MS = 25;
const REPORT_MS = 40;
// Simulated seconds per real second. Slow motion is slow only during an election or a command.
const RATES = { fast: 8, full: 1, slow: 1 }, SLOW = 0.004;
let Playground = null, playground = null, generation = 0;
let speed = "full", isBusy = false, advancedAt = 0, reportedAt = 0;

async function download() {
  const whole = Object.values(FILES).reduce((sum, size) => sum + size, 0), done = {};
  await Promise.all(Object.keys(FILES).map(async (name) => {
    const reader = (await fetch(name)).body.getReader();
    done[name] = 0;
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      done[name] += part.value.length;
      const sum = Object.values(done).reduce((one, other) => one + other, 0);
      postMessage({ progress: Math.min(80, 80 * sum / whole), text: "Downloading Python and Leto…" });
    }
  }));
}

async function begin(address) {
  await download();
  postMessage({ progress: 82, text: "Starting Python…" });
  const python = await loadPyodide();
  python.unpackArchive(await (await fetch("leto.zip")).arrayBuffer(), "zip", { extractDir: "/leto" });
  postMessage({ progress: 90, text: "Starting three servers…" });
  python.runPython("import sys; sys.path.insert(0, '/leto')");
  ({ Playground } = python.pyimport("leto_sim.api.playground"));
  const visit = read(address);
  playground = Playground(visit.seed);
  if (visit.version !== VERSION && visit.actions.length)
    postMessage({ notice: `This link was made with Leto ${visit.version}, and this is ${VERSION}: the replay may differ.` });
  const replay = playground.replay(python.toPy(visit.actions));
  for (const number of replay)
    postMessage({ progress: 90 + 10 * number / visit.actions.length, text: "Replaying the linked visit…" });
  advancedAt = performance.now();
  setInterval(advance, 10);
}

function read(address) {
  const parts = new URLSearchParams(address);
  try {
    const actions = JSON.parse(parts.get("do") ?? "[]");
    return { seed: Number(parts.get("seed") ?? 1), version: parts.get("version"), actions };
  } catch {
    postMessage({ notice: "This link is damaged, so the playground starts from the beginning." });
    return { seed: 1, version: VERSION, actions: [] };
  }
}

function advance() {
  const now = performance.now(), passed = Math.min(now - advancedAt, 100);
  advancedAt = now;
  if (speed !== "step") {
    const rate = speed === "slow" && isBusy ? SLOW : RATES[speed];
    const until = playground.now_us + passed * 1000 * rate;
    while (!playground.has_failed && playground.now_us < until && performance.now() < now + SLICE_MS) playground.advance(until, 20);
  }
  if (now - reportedAt >= REPORT_MS) report();
}

function report() {
  reportedAt = performance.now();
  isBusy = playground.is_busy;
  postMessage({ state: playground.state(), generation });
}

self.onmessage = ({ data }) => {
  if (data.begin !== undefined) begin(data.begin).catch((error) => postMessage({ notice: String(error) }));
  if (!playground) return;
  try {
    if (data.speed) speed = data.speed;
    if (data.restart) {
      playground.destroy();
      [playground, generation] = [Playground(data.restart), data.generation];
    }
    if (data.action) playground.do(data.action);
    if (data.step) playground.next_event();
    if (data.files) postMessage({ node: data.files, files: playground.files(data.files) });
    if (data.history) {
      const page = new Blob([playground.history_page()], { type: "text/html" });
      postMessage({ history: URL.createObjectURL(page) });
    }
    if (data.share) {
      const actions = playground.link();
      postMessage({ address: new URLSearchParams({ version: VERSION, seed: playground.seed, do: actions }).toString() });
    }
    report();
  } catch (error) {
    postMessage({ notice: String(error).trim().split("\n").pop() });
  }
};
