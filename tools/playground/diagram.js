// The picture of the cluster: servers on a ring, the links between them, and messages on their way.

const FLIGHT_MS = { fast: 200, full: 450, slow: 900, step: 700 };  // of a message, on the screen
const LOST_MS = 700;  // how long the cross of a lost message stays
const MESSAGE_COLOURS = {
  heartbeat: "other", entries: "append", reply: "answer", vote: "vote", snapshot: "snapshot", other: "other",
};
const messages = new Map();  // id -> a message on its way

function updateMessages(updates) {
  const now = performance.now();
  for (const update of updates) {
    if (update.source) messages.set(update.id, { ...update, sentAt: now });
    else if (messages.has(update.id)) Object.assign(messages.get(update.id), update, { endedAt: now });
  }
}

/** Returns the message that is drawn nearest to a point of the canvas, if one is close enough. */
function messageAt(x, y) {
  const distance = (message) => Math.hypot(message.x - x, message.y - y);
  return [...messages.values()].filter((message) => distance(message) < 22)
    .sort((one, other) => distance(one) - distance(other))[0];
}

/** Draws a state of the cluster. Messages belong to the present, so a past state has none. */
function drawDiagram(canvas, cluster, { isPresent, speed, now }) {
  const [c, width, height] = prepare(canvas), count = cluster.nodes.length;
  const radius = Math.min(32, height / (count > 3 ? 8 : 6.2)), margin = radius + 12;
  const lowest = Math.cos(Math.PI * (count % 2) / count);  // an odd ring has no server at the bottom
  const places = new Map(cluster.nodes.map(({ name }, position) => {
    const angle = 2 * Math.PI * position / count;
    return [name, {
      x: width / 2 + Math.sin(angle) * Math.min(width / 2 - margin, height * 0.95),
      y: margin - 4 + (1 - Math.cos(angle)) / (1 + lowest) * (height - 2 * margin),
    }];
  }));
  cluster.nodes.forEach((node, position) => {
    for (const other of cluster.nodes.slice(position + 1)) drawLink(c, cluster, places, node.name, other.name);
  });
  if (isPresent) {
    for (const [id, message] of messages) if (!drawMessage(c, places, message, speed, now)) messages.delete(id);
  }
  for (const node of cluster.nodes) drawServer(c, cluster, node, places.get(node.name), radius);
}

function drawLink(c, cluster, places, name, otherName) {
  const from = places.get(name), to = places.get(otherName);
  const isCut = cluster.cuts.some((link) => link.includes(name) && link.includes(otherName));
  c.strokeStyle = isCut ? colours.bad : colours.hatch;
  c.lineWidth = isCut ? 1.5 : 1;
  c.setLineDash(isCut ? [4, 6] : []);
  line(c, from.x, from.y, to.x, to.y);
  c.setLineDash([]);
  if (isCut) badgeAt(c, "cut", (from.x + to.x) / 2, (from.y + to.y) / 2);
}

function badgeAt(c, text, x, y) {
  c.fillStyle = colours.bad;
  rounded(c, x - 16, y - 9, 32, 18, 5);
  c.fill();
  centredText(c, text, x, y + 0.5, font(11, 650), colours["on-bad"]);
}

function centredText(c, text, x, y, textFont, colour) {
  Object.assign(c, { font: textFont, fillStyle: colour, textAlign: "center" });
  c.fillText(text, x, y);
}

function circle(c, x, y, radius, fraction = 1) {
  c.beginPath();
  c.arc(x, y, radius, -Math.PI / 2, Math.PI * (2 * fraction - 0.5));
}

function drawServer(c, cluster, node, { x, y }, radius) {
  const isLeader = node.role === "leader", isCandidate = node.role.endsWith("candidate");
  circle(c, x, y, radius);
  c.fillStyle = isLeader ? colours.accent : node.role ? termFill(node.term, 0.12) : colours.down;
  c.fill();
  c.strokeStyle = isCandidate ? colours.vote : colours.hatch;
  c.lineWidth = isCandidate ? 2.5 : 1;
  c.stroke();
  if (node.timerLeft > 0) {
    circle(c, x, y, radius + 5, Math.min(node.timerLeft, 1));
    c.strokeStyle = colours.faint;
    c.lineWidth = 3;
    c.stroke();
  }
  const ink = isLeader ? colours["on-accent"] : colours.ink;
  const status = !node.up ? "down" : isLeader ? "leader" : isCandidate ? "candidate" : `term ${node.term}`;
  centredText(c, node.name, x, y - 6, font(13, 700), ink);
  centredText(c, status, x, y + 9, font(radius < 30 ? 9 : 11, 500), ink);
  if (node.role === "candidate") drawVotes(c, cluster, node, x, y + radius);
}

/** Draws one dot for each server, filled if that server has voted for the candidate. */
function drawVotes(c, cluster, candidate, x, y) {
  cluster.nodes.forEach((voter, position) => {
    const hasVoted = voter.term === candidate.term && voter.votedFor === candidate.name;
    circle(c, x + 13 * (position - (cluster.nodes.length - 1) / 2), y, 5);
    c.fillStyle = hasVoted ? colours.vote : colours.panel;
    c.fill();
    c.strokeStyle = colours.vote;
    c.lineWidth = 1.5;
    c.stroke();
  });
}

/** Draws a message, and notes where. Returns false when there is nothing more to draw. */
function drawMessage(c, places, message, speed, now) {
  const from = places.get(message.source), to = places.get(message.target);
  const progress = Math.max(0, Math.min(1, (now - message.sentAt) / FLIGHT_MS[speed]));
  const isLost = message.hasArrived === false;
  const isOver = isLost ? now - message.endedAt > LOST_MS : progress === 1 && message.hasArrived;
  if (!from || !to || isOver) return false;
  const share = isLost ? 0.35 : message.hasArrived ? progress : Math.min(progress, 0.35);
  message.x = from.x + (to.x - from.x) * share;
  message.y = from.y + (to.y - from.y) * share;
  if (isLost) {
    centredText(c, "✕", message.x, message.y, font(14, 700), colours.bad);
    return true;
  }
  circle(c, message.x, message.y, ["heartbeat", "reply"].includes(message.kind) ? 3.5 : 6);
  c.fillStyle = colours[MESSAGE_COLOURS[message.kind]];
  c.fill();
  return true;
}
