from leto.kv import errors
from leto.resp import ErrorReply


def test_an_unknown_command_shows_no_more_than_redis_does():
    error = errors.unknown_command((b"n" * 200, b"a" * 100, b"b" * 100, b"c"))

    shown = f"'{'a' * 100}' '{'b' * 25}' "
    assert (
        ErrorReply(f"ERR unknown command '{'n' * 128}', with args beginning with: {shown}") == error
    )


def test_what_a_client_sent_is_shown_up_to_a_nul_on_one_line():
    error = errors.unknown_command((b"a\r\nb\0c",))

    assert ErrorReply("ERR unknown command 'a  b', with args beginning with: ") == error


def test_errors_of_sessions_say_whether_something_was_done():
    told = (errors.no_session(7), errors.reply_forgotten(3), errors.too_many_unanswered(7))

    codes = [error.message.split()[0] for error in told]

    assert ["NOSESSION", "FORGOTTEN", "BUSY"] == codes
    assert all("not performed now" in error.message for error in told[:2])
    assert "not applied" in told[2].message
    assert errors.not_a_session_write("get").message.startswith("ERR 'get'")
