"""What there is to a request beside its command.

It has an `envelope` in the log, may be one of `transactions` or `sessions`, may wait (`blocking`), or have so many
arguments that it is done `chunked`; and `classify` tells what it would do.
"""
