// Six lessons. A task is done when its function says so: it gets the cluster, and what the lesson has noted.

const up = (cluster) => cluster.nodes.filter((node) => node.up);
const leaderOf = (cluster) => up(cluster).filter((node) => node.role === "leader")
  .sort((one, other) => other.term - one.term)[0];
const replies = (cluster, asked) => cluster.shown.filter((reply) => asked.test(reply.asked));
const isError = (reply) => reply.text.startsWith("(error)");

const LESSONS = [
  {
    title: "Elect a leader",
    text: "Three servers hold the same data. One of them, the leader, decides the order of all changes. The other servers are called followers. If they hear from no leader for about two seconds, they elect a new one.",
    tasks: [
      ["Kill all three servers.", (cluster) => !up(cluster).length],
      ["Start two of them, and wait until one leads.", leaderOf],
      ["Start the third server.", (cluster) => up(cluster).length >= 3],
    ],
    end: "A server leads when more than half of all servers have voted for it. Two of three are enough.",
  },
  {
    title: "Lose the leader",
    text: "The leader answers a write only after two of the three servers have it on disk. So the write survives the leader.",
    tasks: [
      ["At the leader, type: set greeting hello", (cluster, notes) => {
        const leader = leaderOf(cluster);
        notes.first = leader?.name ?? notes.first;
        return replies(cluster, /^set greeting /i).some((reply) => reply.text === "OK");
      }],
      ["Kill the leader.", (cluster, notes) => !up(cluster).some((node) => node.name === notes.first)],
      ["Wait for a new leader, and type there: get greeting", (cluster) => (
        replies(cluster, /^get greeting$/i).some((reply) => reply.text.startsWith('"')))],
      ["Start the old leader again.", (cluster) => up(cluster).length >= 3],
    ],
    end: "The value is still there, because a server that lacks the value cannot win the election. The old leader is a follower now, and gets everything that it has missed.",
  },
  {
    title: "Two of three are enough",
    text: "The cluster accepts writes as long as more than half of its servers can talk to each other.",
    tasks: [
      ["Kill a follower. Then type at the leader: set a 1", (cluster) => (
        up(cluster).length === 2 && replies(cluster, /^set /i).some((reply) => reply.text === "OK"))],
      ["Kill the other follower. At the last server, type: set a 2. The server answers with an error.", (cluster) => (
        up(cluster).length === 1 && replies(cluster, /^set /i).some(isError))],
      ["Start one server, wait for a leader, and type there: set a 3", (cluster) => (
        up(cluster).length >= 2 && replies(cluster, /^set /i).some((reply) => reply.text === "OK"))],
    ],
    end: "The last server cannot know whether the others are dead or only cut off. If they are only cut off, those two can elect a leader and accept other writes. So one server alone never answers a write with OK. Two servers can go on, because the third server cannot elect a leader alone.",
  },
  {
    title: "A write without an answer",
    text: "A leader that is cut off from the others does not know at once that it is alone. What happens to a write that it receives now?",
    tasks: [
      ["At the leader, type “set color red”, but do not press Enter yet. Press “Cut off” there, and then Enter in the terminal.", (cluster, notes) => {
        notes.old = notes.old ?? leaderOf(cluster)?.name;
        return replies(cluster, /^set color /i).some((reply) => reply.node === notes.old && isError(reply));
      }],
      ["Wait for the new leader, and type there: set size big", (cluster, notes) => (
        replies(cluster, /^set size /i).some((reply) => reply.node !== notes.old && reply.text === "OK"))],
      ["Press “Repair the network”. At the server that you cut off, type: get color", (cluster, notes) => (
        replies(cluster, /^get color$/i).some((reply) => reply.node === notes.old && !isError(reply)))],
    ],
    end: "The old leader never answered OK to “set color red”, and the new leader never had that write. So the write is gone. UNKNOWN means that a server cannot say what will become of a write. A write that was answered with OK is never lost.",
  },
  {
    title: "A snapshot for a server that was away",
    text: "Each server keeps a list of all changes, the log. The small numbered boxes show its entries. A log that only grows would fill the disk. So a server saves a copy of its data, a snapshot, and deletes old entries.",
    tasks: [
      ["Kill a follower.", (cluster) => up(cluster).length < cluster.nodes.length],
      ["At the leader, type “incr n” eight times. The arrow key ↑ repeats a command.", (cluster, notes) => {
        notes.count = (notes.count ?? 0) + replies(cluster, /^incr /i).filter((reply) => !isError(reply)).length;
        return notes.count >= 8;
      }],
      ["Press “Snapshot” at the leader. The log now begins later.", (cluster, notes) => {
        const leader = leaderOf(cluster), away = cluster.nodes.find((node) => !node.up);
        notes.away = away?.name;
        return leader && away && leader.log[0] > endOf(away.disk);
      }],
      ["Start the follower, and watch its log.", (cluster, notes) => {
        const node = cluster.nodes.find((each) => each.name === notes.away);
        return node?.up && node.log[0] > 0;
      }],
    ],
    end: "The leader no longer has the entries that the follower lacks. So it sends its snapshot, and then the entries after it.",
  },
  {
    title: "Never two leaders in a term",
    text: "Each election begins a new term with a higher number. In each term, a server votes at most once. Look at the term beside “leader”.",
    tasks: [
      ["Press “Cut off” at the leader, and wait until another server leads.", (cluster, notes) => {
        const leader = leaderOf(cluster);
        notes.old = notes.old ?? leader;
        return leader && leader.name !== notes.old.name && leader.term > notes.old.term;
      }],
      ["Press “Repair the network”, and look at the old leader.", (cluster, notes) => {
        const old = cluster.nodes.find((node) => node.name === notes.old.name);
        return old?.role === "follower" && old.term > notes.old.term;
      }],
    ],
    end: "The new leader has a later term, and the old one gives way. A leader needs two of three votes. Two leaders in one term would need four votes, but three servers have only three.",
  },
];
