"""Which access tokens deserve a warning before they expire."""

from cluster.security.roles import AccessRole
from control_plane.state.access_tokens import lasting_tokens, new_token, with_revoked

DAY_S = 24 * 3600


def test_short_revoked_and_replaced_tokens_get_no_warning():
    made = [("ci", 30, 25), ("ci", 30, 0), ("jane", 1, 0), ("gone", 30, 0), ("west", 365, 0)]
    tokens = tuple(
        new_token(f"secret {at}", name, AccessRole.CLONE, days * DAY_S, day * DAY_S)
        for at, (name, days, day) in enumerate(made)
    )
    assert set(lasting_tokens(with_revoked(tokens, "gone"))) == {tokens[0], tokens[-1]}
