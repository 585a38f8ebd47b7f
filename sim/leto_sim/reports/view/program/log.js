// A node's log as cells, one for each entry.

/** The index at which a log ends, which is `[after, [[term, count], ...]]`. */
function endOf([after, runs]) { return after + runs.reduce((sum, [, count]) => sum + count, 0); }

/** The term of an entry: 0 if it was compacted, undefined if there is none. */
function termOf([after, runs], index) {
  if (index <= after) return 0;
  let reached = after;
  for (const [term, count] of runs) {
    reached += count;
    if (index <= reached) return term;
  }
  return undefined;
}

function drawLog(canvas, standing, lowest, count) {
  const [c, width, height] = prepare(canvas), cell = width / count;
  const shown = standing.role ? standing.log : standing.disk, end = endOf(shown);
  if (end < lowest) {
    c.fillStyle = colours.soft;
    c.font = font(11, 500);
    c.fillText(end ? `ends at ${end}` : "empty", 3, height / 2 - 2);
    return;
  }
  for (let place = 0; place < count; place++)
    drawEntry(c, standing, shown, lowest + place, place * cell, cell, height);
}

function drawEntry(c, standing, shown, index, x, cell, height) {
  const term = termOf(shown, index);
  rounded(c, x + 1.5, 1.5, cell - 3, height - 7, 3);
  if (term === undefined) {
    c.strokeStyle = colours.line;
    c.lineWidth = 1;
    c.stroke();
    return;
  }
  const isDurable = termOf(standing.disk, index) === term;
  c.fillStyle = term ? termFill(term, isDurable ? 0.75 : 0.1) : colours.down;
  c.fill();
  if (!isDurable) {
    c.setLineDash([3, 2]);
    c.strokeStyle = termFill(term, 1);
    c.lineWidth = 1.5;
    c.stroke();
    c.setLineDash([]);
  }
  c.fillStyle = isDurable && !colours.isDark ? "#14202e" : colours.ink;
  c.font = font(String(term).length > 2 ? 8.5 : 10, 600);
  c.textAlign = "center";
  c.fillText(term ? String(term) : "⋯", x + cell / 2, (height - 5) / 2 + 0.5);
  c.textAlign = "left";
  if (!standing.role || index > standing.commit) return;
  c.fillStyle = colours.answer;
  c.fillRect(x, height - 4, cell, 3);
}
