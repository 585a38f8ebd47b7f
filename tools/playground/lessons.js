// The lessons. Each begins with a new cluster of three healthy servers, made from the lesson's seed.
// A task is done when its function returns true. The function gets the cluster's state, and an object
// in which the lesson keeps notes. An instruction can be such a function too; it gets the state only
// while its task is the current one. With `pausedTasks`, time stands still during the first tasks.

const running = (cluster) => cluster.nodes.filter((node) => node.up);
const leaderOf = (cluster) => running(cluster).filter((node) => node.role === "leader")
  .sort((one, other) => other.term - one.term)[0];
const nodeNamed = (cluster, name) => cluster.nodes.find((node) => node.name === name);
const replies = (cluster, command) => cluster.replies.filter((reply) => command.test(reply.command ?? ""));
const isError = (reply) => reply.text.startsWith("(error)");
const isOk = (reply) => reply.text === "OK";

/** Returns whether just one server is down, and was a follower before. */
function hasLostFollower(cluster, notes) {
  notes.roles = { ...notes.roles, ...Object.fromEntries(running(cluster).map(({ name, role }) => [name, role])) };
  const stopped = cluster.nodes.filter((node) => !node.up);
  return stopped.length === 1 && notes.roles[stopped[0].name] === "follower";
}

/** Returns the instruction of lesson 4 that needs a new leader, or a way on if none can come. */
function askForWriteAtNewLeader(cluster, notes) {
  const leader = cluster && leaderOf(cluster);
  if (!leader || leader.isCutOff) return "Wait for a new leader, and type at that server: set size big";
  if (leader.name !== notes.oldLeader) return `${leader.name} is the new leader. At ${leader.name}, type: set size big`;
  return `The network is repaired, so ${leader.name} still leads, and no other server will. Press “Restart the lesson”, and leave the leader cut off for longer.`;
}

const LESSONS = [
  {
    title: "Elect a leader",
    text: "Three servers hold the same data. One of them, the leader, decides the order of all writes. The others are followers. Each heartbeat from the leader resets their election timers. If a timer runs out, that server starts an election.",
    tasks: [
      ["Kill all three servers.", (cluster) => !running(cluster).length],
      ["Start two of them. Watch their timers until one leads.", leaderOf],
      ["Start the third server.", (cluster) => running(cluster).length >= 3],
    ],
    end: "A server leads when a majority of all servers has voted for it. Two of three are enough.",
  },
  {
    title: "Lose the leader",
    text: "The leader acknowledges a write only after two of the three servers have it on disk. So the write survives the leader.",
    tasks: [
      ["At the leader, type: set greeting hello", (cluster, notes) => {
        notes.oldLeader = leaderOf(cluster)?.name ?? notes.oldLeader;
        return replies(cluster, /^set greeting /i).some(isOk);
      }],
      ["Kill the leader.", (cluster, notes) => !running(cluster).some((node) => node.name === notes.oldLeader)],
      ["Wait for a new leader, and type at that server: get greeting", (cluster) => (
        replies(cluster, /^get greeting$/i).some((reply) => reply.text.startsWith('"')))],
      ["Start the old leader again.", (cluster) => running(cluster).length >= 3],
    ],
    end: "The value is still there, because a server that lacks it cannot win the election. The old leader is a follower now, and receives everything that it has missed.",
  },
  {
    title: "Two of three are enough",
    text: "The cluster accepts writes as long as a majority of its servers can reach each other.",
    tasks: [
      ["Kill a follower. Then type at the leader: set a 1", (cluster, notes) => (
        hasLostFollower(cluster, notes) && replies(cluster, /^set /i).some(isOk))],
      ["Kill the other follower. At the last server, type: set a 2", (cluster) => (
        running(cluster).length === 1 && replies(cluster, /^set /i).some(isError))],
      ["Start one server, wait for a leader, and type at the leader: set a 3", (cluster) => (
        running(cluster).length >= 2 && replies(cluster, /^set /i).some(isOk))],
    ],
    end: "A server that is alone cannot know whether the others are dead or only cut off. In the second case they can elect a leader and accept other writes. So one server alone never answers a write with OK.",
  },
  {
    title: "A write without an answer",
    text: "A leader that is cut off does not notice it at once. What happens to a write that it receives now? Time is paused until you have sent that write.",
    pausedTasks: 2,
    tasks: [
      ["Press “Cut off” at the leader.", (cluster, notes) => {
        notes.oldLeader = leaderOf(cluster)?.name;
        return leaderOf(cluster)?.isCutOff;
      }],
      ["At the same server, type: set color red", (cluster, notes) => (
        cluster.replies.some(({ node, line }) => node === notes.oldLeader && /^set color /i.test(line ?? "")))],
      [askForWriteAtNewLeader, (cluster, notes) => (
        replies(cluster, /^set size /i).some((reply) => reply.node !== notes.oldLeader && isOk(reply)))],
      [(_, { oldLeader = "the old leader" }) => `Wait for the error at ${oldLeader}. Then press “Repair the network”, and type at ${oldLeader}: get color`, (cluster, notes) => (
        replies(cluster, /^get color$/i).some((reply) => reply.node === notes.oldLeader && !isError(reply)))],
    ],
    end: "The old leader appended the write to its log, but could not commit it, and the new leader's entries replaced it. UNKNOWN means that a server cannot tell whether a write will take effect. A write that was answered with OK is never lost.",
  },
  {
    title: "Catch up from a snapshot",
    text: "Each server keeps a list of all writes, the log; the table at the bottom shows it. A log that only grows would fill the disk. So a server saves a copy of its data, a snapshot, and deletes old entries.",
    tasks: [
      ["Kill a follower.", hasLostFollower],
      ["At the leader, type “incr n” until its log is eight entries longer than the follower's. The ↑ key repeats a command. Commands that arrive together share one entry.", (cluster) => (
        cluster.nodes.some((node) => !node.up && leaderOf(cluster)?.commitIndex >= node.lastIndex + 8))],
      ["Press “Snapshot” at the leader. Its oldest entries disappear.", (cluster, notes) => {
        const stopped = cluster.nodes.find((node) => !node.up);
        notes.stopped = stopped?.name;
        return stopped && leaderOf(cluster)?.snapshotIndex > stopped.lastIndex;
      }],
      ["Start the follower, and watch its log.", (cluster, notes) => (
        running(cluster).some((node) => node.name === notes.stopped && node.snapshotIndex > 0))],
    ],
    end: "The leader no longer has the entries that the follower lacks. So it sends its snapshot, and then the entries after it.",
  },
  {
    title: "Never two leaders in a term",
    text: "Each election begins a new term with a higher number. In each term, a server votes at most once. Each server shows its term.",
    tasks: [
      ["Press “Cut off” at the leader, and wait until another server leads.", (cluster, notes) => {
        const leader = leaderOf(cluster);
        if (leader?.isCutOff) [notes.oldLeader, notes.oldTerm] = [leader.name, leader.term];
        const node = nodeNamed(cluster, notes.oldLeader);
        return node?.up && node.isCutOff && leader?.term > notes.oldTerm;
      }],
      ["Press “Repair the network”, and look at the old leader.", (cluster, notes) => {
        const node = nodeNamed(cluster, notes.oldLeader);
        return node?.role === "follower" && node.term > notes.oldTerm;
      }],
    ],
    end: "The old leader sees a later term, and follows. A leader needs two of three votes. Two leaders in one term would need four votes, but three servers have only three.",
  },
  {
    title: "Let the simulator find a bug",
    text: "These servers run in a deterministic simulator. One number, the seed, chooses every fault and every delay. After each event, checkers test Raft's safety properties.",
    seed: 5,
    tasks: [
      ["Press “Start random faults”, and watch for ten seconds. Servers crash and are cut off, but no property is violated.", (cluster, notes) => {
        if (cluster.hasFaults) notes.since ??= cluster.seconds;
        return cluster.seconds - notes.since >= 10 || cluster.violation;
      }],
      ["Press “Plant a bug”. Servers then vote for a candidate without comparing its log with their own.", (cluster) => cluster.hasBug],
      ["Wait until a checker reports a violation. “Fast forward” helps.", (cluster) => cluster.violation],
    ],
    end: "A server voted for a candidate that lacks some of its entries. As the leader, that candidate could overwrite acknowledged writes. The bug is harmless until the right servers fail in the right order, which is why ordinary tests miss it. “History” shows every event, and “Copy link” replays this run exactly.",
  },
];
