// Runs the servers beside the page, so that drawing never waits for Python.

import { loadPyodide } from "./pyodide.mjs";

const VERSION = "@@VERSION@@";
const FILES = JSON.parse('@@FILES@@');  // name -> bytes
const SLICE_MS = 25;
const REPORT_MS = 40;
// Simulated seconds per real second. Slow motion slows down further for an election or a command.
const RATES = { fast: 8, full: 1, slow: 0.4, step: 0 }, BUSY_SLOWDOWN = 250;
let Playground = null, playground = null, generation = 0;
let speed = "full", advancedAt = 0, reportedAt = 0;

async function download() {
  const whole = Object.values(FILES).reduce((sum, size) => sum + size, 0), done = {};
  await Promise.all(Object.keys(FILES).map(async (name) => {
    try {
      const response = await fetch(name);
      if (!response.ok) throw new Error(`HTTP status ${response.status}`);
      const reader = response.body.getReader();
      done[name] = 0;
      for (let part = await reader.read(); !part.done; part = await reader.read()) {
        done[name] += part.value.length;
        const sum = Object.values(done).reduce((one, other) => one + other, 0);
        postMessage({ progress: Math.min(80, 80 * sum / whole), text: "Downloading Python and Leto…" });
      }
    } catch (error) {
      throw new Error(`the download of ${name} has failed (${error.message})`);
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
  try {
    replay(python, new URLSearchParams(address));
  } catch {
    postMessage({ isLinkDamaged: true, notice: "This link is damaged, so the lesson starts from the beginning." });
    playground = Playground(1);
  }
  advancedAt = performance.now();
  setInterval(advance, 10);
}

function replay(python, link) {
  if (link.has("task") && !link.has("do")) throw new Error("the end of the link is missing");
  const actions = JSON.parse(link.get("do") ?? "[]"), version = link.get("version") ?? VERSION;
  playground = Playground(Number(link.get("seed") ?? 1));
  if (version !== VERSION)
    postMessage({ notice: `This link was made with Leto ${version}, and this is ${VERSION}: the replay may differ.` });
  for (const share of playground.replay(python.toPy(actions), Number(link.get("steps"))))
    postMessage({ progress: 90 + 10 * share, text: "Replaying the linked visit…" });
}

function advance() {
  const now = performance.now(), passed = Math.min(now - advancedAt, 100);
  advancedAt = now;
  let remaining = passed * 1000 * RATES[speed];
  while (remaining > 0 && performance.now() < now + SLICE_MS) {
    remaining = playground.advance(remaining, 20, speed === "slow" ? BUSY_SLOWDOWN : 1);
  }
  if (now - reportedAt >= REPORT_MS) report();
}

function report() {
  reportedAt = performance.now();
  postMessage({ state: playground.state(), generation });
}

const lastLineOf = (error) => error.message.trim().split("\n").pop();

self.onmessage = ({ data }) => {
  if (data.begin !== undefined) {
    begin(data.begin).catch((error) => postMessage({ failure: `The playground cannot start: ${lastLineOf(error)}.` }));
  }
  if (data.speed) speed = data.speed;
  if (!playground) return;
  try {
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
    report();
    if (data.share) {  // after the report, so that the page has seen all that the link holds
      postMessage({ visit: { version: VERSION, seed: playground.seed, steps: playground.step_count, do: playground.link() } });
    }
  } catch (error) {
    postMessage({ notice: lastLineOf(error) });
  }
};
