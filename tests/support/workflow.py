"""A workflow engine, whose instances and jobs get their keys from one counter."""

from dataclasses import dataclass, replace
from enum import Enum

from leto.replicated import Machine, command


class Task(Enum):
    CHARGE = "charge"
    SHIP = "ship"


@dataclass(frozen=True)
class Job:
    key: int
    instance: int
    task: Task
    state: str = "ready"  # or "active", or "backoff"
    due_ms: int = 0


class Workflow(Machine, effects=True):
    processes: dict[str, tuple[Task, ...]]
    instances: dict[int, tuple[Task, ...]]  # the steps that have not begun
    jobs: dict[int, Job]
    ready: list[int]
    timers: list[tuple[int, int]]
    last_key: int = 0

    @command
    def deploy(self, process: str, steps: tuple[Task, ...]) -> None:
        if not steps:
            raise ValueError("no steps")
        self.processes[process] = steps

    @command
    def start(self, process: str) -> int:
        instance = self.last_key = self.last_key + 1
        self.advance(instance, self.processes[process])
        return instance

    @command
    def activate(self, task: Task) -> Job | None:
        for job in [self.jobs[key] for key in self.ready]:
            if job.task is task:
                self.unlist(job, "activate")
                return self.wait(job, "active", 300)
        return None

    @command
    def extend(self, job_key: int, timeout_s: int) -> None:
        self.unlist(job := self.find(job_key, "active"), "extend")
        self.wait(job, "active", timeout_s)

    @command
    def complete(self, job_key: int) -> None:
        self.unlist(job := self.find(job_key, "active"), "complete")
        del self.jobs[job_key]
        self.advance(job.instance, self.instances.pop(job.instance))

    @command
    def fail(self, job_key: int, backoff_s: int) -> None:
        self.unlist(job := self.find(job_key, "active", "ready"), "fail")
        self.wait(job, "backoff", backoff_s)

    @command
    def cancel(self, instance: int) -> None:
        del self.instances[instance]
        for job in [job for job in self.jobs.values() if job.instance == instance]:
            self.unlist(self.jobs.pop(job.key), "cancel")

    @command
    def tick(self) -> None:
        for due_ms, key in [timer for timer in self.timers if timer[0] <= self.now_ms]:
            self.timers.remove((due_ms, key))
            self.jobs[key] = replace(self.jobs[key], state="ready", due_ms=0)
            self.ready.append(key)

    def find(self, key, *states):
        if self.jobs[key].state not in states:
            raise ValueError("wrong state")
        return self.jobs[key]

    def advance(self, instance, steps):
        if steps:
            self.instances[instance] = steps[1:]
            self.last_key += 1
            self.jobs[self.last_key] = Job(self.last_key, instance, steps[0])
            self.ready.append(self.last_key)

    def wait(self, job, state, seconds):
        if seconds <= 0:
            raise ValueError("invalid duration")
        self.jobs[job.key] = job = replace(job, state=state, due_ms=self.now_ms + seconds * 1_000)
        self.timers.append((job.due_ms, job.key))
        return job

    def unlist(self, job, reason):
        if self.forgets(job, reason):
            return
        if job.state == "ready":
            self.ready.remove(job.key)
        else:
            self.timers.remove((job.due_ms, job.key))

    def forgets(self, job, reason):
        return False


class StaysReady(Workflow):
    def forgets(self, job, reason):
        return reason == "fail" and job.state == "ready"


class CancelKeepsTimer(Workflow):
    def forgets(self, job, reason):
        return reason == "cancel" and job.state == "active"


class ExtendAddsTimer(Workflow):
    def forgets(self, job, reason):
        return reason == "extend"


def jobs_are_listed(cluster):
    for engine in (node.machine_as(Workflow) for node in cluster.running):
        ready = [job for job in engine.jobs.values() if job.state == "ready"]
        waiting = [job for job in engine.jobs.values() if job.state != "ready"]
        assert sorted(engine.ready) == sorted(job.key for job in ready)
        assert sorted(engine.timers) == sorted((job.due_ms, job.key) for job in waiting)
