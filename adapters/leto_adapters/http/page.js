"use strict";
// Asks the node for /status every second and shows it. Names are users' text: they are only ever set as text.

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

function showFacts(said) {
  const facts = {
    Leader: said.leader || "none",
    Term: said.term === undefined ? "" : number.format(said.term),
    Keys: number.format(said.keys),
    Data: inBytes(said.memory_bytes),
    "Disk free": said.disk_free_bytes === null ? "" : inBytes(said.disk_free_bytes),
    Clients: number.format(said.clients),
    "Up for": inTime(said.uptime_s),
    "Last comparison": said.compared
      ? `${said.compared === "equal" ? "identical" : "different"} at ${new Date(said.compared_at_ms).toLocaleString()}` : "",
    Version: said.version,
  };
  byId("facts").replaceChildren(...Object.entries(facts).filter(([, value]) => value).map(([name, value]) => {
    const pair = document.createElement("div");
    pair.append(element("dt", name), element("dd", value));
    return pair;
  }));
}

// The newest sample stands at the right edge; where nothing was measured the line has a gap.
function draw(id, samples, digits) {
  const measured = samples.filter((value) => value !== null);
  const most = Math.max(...measured, 0);
  const x = (index) => 300 - samples.length + index;
  const y = (value) => 100 - 96 * value / (most || 1);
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
  const last = samples.at(-1);
  chart.querySelector("output").textContent =
    last === null || last === undefined ? "–" : number.format(last.toFixed(digits));
  chart.querySelector("small").textContent = measured.length
    ? `at most ${number.format(most.toFixed(digits))} in five minutes` : "";
}

function showMembers(members) {
  const linked = members.filter((member) => member.is_linked).length;
  byId("members").querySelector("small").textContent = `${linked} of ${members.length} linked to this node`;
  byId("members").querySelector("ul").replaceChildren(...members.map((member) => {
    const item = document.createElement("li");
    item.className = member.is_linked ? "" : "down";
    item.append(element("b", member.name));
    if (member.leads) item.append(element("span", "leads", "leads"));
    const role = member.role === "dividing" ? "splitting" : member.role;
    item.append(element("span", `${role} ${member.address}`, "where"));
    const far = !member.is_linked ? "no link"
      : member.behind === null ? "" : member.behind ? `${number.format(member.behind)} behind` : "up to date";
    item.append(element("span", far, "far"));
    return item;
  }));
}

function showShards(shards) {
  byId("shards").hidden = !shards.length;
  byId("shards").querySelector("ul").replaceChildren(...shards.map((shard) => {
    const item = document.createElement("li");
    const trouble = { missing: "no node is known", silent: "does not answer" }[shard.state]
      || (shard.leader ? "" : "no leader");
    item.className = trouble ? "down" : "";
    item.append(element("b", `slots ${shard.slots}`));
    if (shard.state === "own") item.append(element("span", "this shard", "leads"));
    const names = shard.nodes.split(";").map((node) => node.split("@")[0]).sort();
    const leads = shard.leader ? `; ${shard.leader} leads at ${shard.leader_address}` : "";
    item.append(element("span", names.join(", ") + leads, "where"));
    item.append(element("span", trouble || `${number.format(shard.keys)} keys`, "far"));
    return item;
  }));
}

function showElections(elections) {
  byId("elections").querySelector("ol").replaceChildren(...elections.toReversed().map((one) => {
    const item = document.createElement("li");
    const at = new Date(one.at_ms);
    item.append(element("b", one.leader), element("span", `term ${number.format(one.term)}`, "where"),
      element("time", at.toLocaleString(), "far"));
    item.lastChild.dateTime = at.toISOString();
    return item;
  }));
}

function judge(trouble) {
  byId("verdict").textContent = trouble || "serves";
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
    judge("does not answer");
  }
  setTimeout(look, 1000);
}

root.dataset.theme = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
byId("theme").addEventListener("click", () => {
  root.dataset.theme = root.dataset.theme === "dark" ? "light" : "dark";
});
look();
