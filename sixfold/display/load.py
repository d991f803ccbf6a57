"""The database load by wait event and statement, and the current sessions."""

from operations.text import counted
from operations.times import format_time
from proto import load_pb2 as pb
from sixfold.display.output import console, text_table


def print_load(name: str, reply: pb.GetLoadReply) -> None:
    span = f"from {format_time(reply.since_s)} to {format_time(reply.until_s)}"
    if not reply.waits:
        console.out(f"No active session of {name} was sampled {span}.")
        return
    console.out(f"{name} had {reply.load:.2f} active sessions on average {span}.")

    def amounts(load: float) -> tuple[str, str]:
        return f"{load:8.2f}", f"{load / reply.load:5.0%}"

    waits = ((*amounts(each.load), each.wait) for each in reply.waits)
    console.print(text_table(("sessions", "share", "waits for"), waits))
    statements = ((*amounts(each.load), each.wait, each.statement or "(others)") for each in reply.statements)
    console.print(text_table(("sessions", "share", "waits for", "statement"), statements))


def print_sessions(reply: pb.GetLoadReply, *, all_of_them: bool) -> None:
    blockers = {(each.instance, id) for each in reply.sessions for id in each.blocked_by}
    shown = [it for it in reply.sessions if all_of_them or it.blocked_by or (it.instance, it.id) in blockers]
    if all_of_them:
        console.out(f"Now: {counted(len(shown), 'session')}.")
    elif shown:
        console.out(
            f"Now: {counted(sum(bool(each.blocked_by) for each in shown), 'session')} blocked by locks."
        )
    rows = [
        (
            each.instance,
            str(each.id),
            each.user,
            each.database,
            each.wait or each.state,
            f"{each.seconds:.0f} s",
            ", ".join(map(str, each.blocked_by)),
            each.statement,
        )
        for each in shown
    ]
    if rows:
        headings = ("instance", "session", "user", "database", "state", "for", "blocked by", "statement")
        console.print(text_table(headings, rows))
