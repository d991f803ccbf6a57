"""The warnings of `status` about clock jumps and clock skew."""

from collections.abc import Iterator

from operations.times import format_time
from proto import status_pb2 as pb


def clock_warnings(clock: pb.ClockStatus) -> Iterator[str]:
    for each in clock.skewed:
        whose = "the leading control plane" if each.name == "control" else each.name
        how = f"{abs(each.ahead_s):,.0f} s {'ahead' if each.ahead_s > 0 else 'behind'}"
        yield (
            f"The clock of {whose} is {how}. Sixfold uses the time of the other machines. Synchronize"
            " the clock with NTP."
        )
    if not clock.HasField("jump"):
        return
    jump = clock.jump
    times = f"from {format_time(jump.from_s)} to {format_time(jump.to_s)}"
    if jump.to_s < jump.from_s:
        yield (
            f"The clock went back {times}. Check that it is right now."
            " A restore, clone or backtrack to a time at which it was wrong may be refused."
        )
    else:
        what = (
            "The deployment was stopped, or the clock jumped," if jump.while_stopped else "The clock jumped"
        )
        yield f"{what} {times}. That time does not count yet toward retention periods and times to live."
