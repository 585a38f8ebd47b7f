"use strict";
// Polls /status every second and renders it. Names come from users, so they are never set as HTML.

const byId = (id) => document.getElementById(id);
const number = new Intl.NumberFormat("en");
const root = document.documentElement;

function element(tag, text, className) {
  const made = document.createElement(tag);
  made.textContent = text;
  if (className) made.className = className;
  return made;
}

function inBytes(bytes) {
  let unit = 0;
  for (; bytes >= 1024 && unit < 4; unit++) bytes /= 1024;
  return `${unit ? bytes.toFixed(1) : bytes} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

function inTime(seconds) {
  const days = Math.floor(seconds / 86400);
  if (days) return `${days} d ${Math.floor((seconds % 86400) / 3600)} h`;
  const [hours, minutes] = [Math.floor(seconds / 3600), Math.floor((seconds % 3600) / 60)];
  return hours ? `${hours} h ${minutes} min` : minutes ? `${minutes} min` : `${seconds} s`;
}

// Format a time in UTC, like `leto status`.
function inUtc(unixMs) {
  return `${new Date(unixMs).toISOString().slice(0, 19).replace("T", " ")} UTC`;
}

// Return the top of a chart's y axis: 1, 2 or 5 times a power of ten, and at least 1.
function axisTop(peak) {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(peak, 1)));
  return [1, 2, 5, 10].find((factor) => factor * magnitude >= peak) * magnitude;
}

function showFacts(said) {
  const facts = {
    Leader: said.leader || "none",
    Term: said.term === undefined ? "" : number.format(said.term),
    Keys: number.format(said.keys),
    Data: inBytes(said.memory_bytes),
    "Disk free": said.disk_free_bytes === null ? "" : inBytes(said.disk_free_bytes),
    Clients: number.format(said.clients),
    Uptime: inTime(said.uptime_s),
    "Last comparison": said.compared
      ? `${said.compared === "equal" ? "identical" : "different"} at ${inUtc(said.compared_at_ms)}` : "",
    Version: said.version,
  };
  byId("facts").replaceChildren(...Object.entries(facts).filter(([, value]) => value).map(([name, value]) => {
    const pair = document.createElement("div");
    pair.append(element("dt", name), element("dd", value));
    return pair;
  }));
}

// The newest sample is at the right edge. Missing samples leave a gap in the line.
function draw(id, samples, digits) {
  const measured = samples.filter((value) => value !== null);
  const most = Math.max(...measured, 0);
  const top = axisTop(most);
  const x = (index) => 300 - samples.length + index;
  const y = (value) => 100 - 100 * value / top;
  let line = "", area = "";
  samples.forEach((value, index) => {
    if (value === null) return;
    const begins = index === 0 || samples[index - 1] === null;
    const ends = index === samples.length - 1 || samples[index + 1] === null;
    const point = `${x(index)} ${y(value).toFixed(1)}`;
    line += `${begins ? "M" : "L"}${point}${begins && ends ? "h.5" : ""}`;
    area += `${begins ? `M${x(index)} 100L` : "L"}${point}${ends ? `L${x(index)} 100Z` : ""}`;
  });
  const chart = byId(id);
  chart.querySelector(".line").setAttribute("d", line);
  chart.querySelector(".area").setAttribute("d", area);
  chart.querySelector(".y-axis").replaceChildren(
    ...[top, top / 2, 0].map((tick) => element("span", number.format(tick))));
  const last = samples.at(-1);
  chart.querySelector("output").textContent =
    last === null || last === undefined ? "–" : number.format(last.toFixed(digits));
  chart.querySelector("small").textContent = measured.length
    ? `peak ${number.format(most.toFixed(digits))}` : "";
}

function showMembers(members) {
  const linked = members.filter((member) => member.is_linked).length;
  byId("members").querySelector("small").textContent = `${linked} of ${members.length} connected`;
  const sorted = members.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  byId("members").querySelector("ul").replaceChildren(...sorted.map((member) => {
    const item = document.createElement("li");
    item.className = member.is_linked ? "" : "down";
    item.append(element("b", member.name));
    if (member.leads) item.append(element("span", "leader", "leads"));
    const role = member.role === "dividing" ? "splitting" : member.role;
    item.append(element("span", `${role} ${member.address}`, "where"));
    const far = !member.is_linked ? "not connected"
      : member.behind === null ? ""
      : member.behind ? `${number.format(member.behind)} ${member.behind === 1 ? "entry" : "entries"} behind` : "up to date";
    item.append(element("span", far, "far"));
    return item;
  }));
}

function showShards(shards) {
  byId("shards").hidden = !shards.length;
  byId("shards").querySelector("ul").replaceChildren(...shards.map((shard) => {
    const item = document.createElement("li");
    const trouble = { missing: "no known nodes", silent: "not responding" }[shard.state]
      || (shard.leader ? "" : "no leader");
    item.className = trouble ? "down" : "";
    item.append(element("b", `slots ${shard.slots}`));
    if (shard.state === "own") item.append(element("span", "this shard", "leads"));
    const names = shard.nodes.split(";").map((node) => node.split("@")[0]).sort();
    const leads = shard.leader ? `; leader ${shard.leader} at ${shard.leader_address}` : "";
    item.append(element("span", names.join(", ") + leads, "where"));
    item.append(element("span", trouble || `${number.format(shard.keys)} keys`, "far"));
    return item;
  }));
}

function showElections(elections) {
  byId("elections").querySelector("ol").replaceChildren(...elections.toReversed().map((one) => {
    const item = document.createElement("li");
    item.append(element("b", one.leader), element("span", `term ${number.format(one.term)}`, "where"),
      element("time", inUtc(one.at_ms), "far"));
    item.lastChild.dateTime = new Date(one.at_ms).toISOString();
    return item;
  }));
}

function judge(trouble) {
  byId("verdict").textContent = trouble || "healthy";
  byId("verdict").className = trouble ? "verdict bad" : "verdict";
}

async function look() {
  try {
    const said = await (await fetch("status", { signal: AbortSignal.timeout(3000) })).json();
    document.title = `${said.name}: Leto`;
    byId("name").textContent = said.name;
    judge(said.trouble);
    byId("warnings").replaceChildren(...said.warnings.map((text) => element("li", text)));
    showFacts(said);
    draw("requests", said.history.requests_per_s, 0);
    draw("commits", said.history.commit_ms, 1);
    showShards(said.groups);
    showMembers(said.members);
    showElections(said.elections);
  } catch {
    judge("not responding");
  }
  setTimeout(look, 1000);
}

root.dataset.theme = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
byId("theme").addEventListener("click", () => {
  root.dataset.theme = root.dataset.theme === "dark" ? "light" : "dark";
});
look();
