import tiktoken

from programs.observe import Given, Values


def job(given: Given) -> Values:
    # The published vocabularies would have to be downloaded.
    ranks = {bytes([it]): it for it in range(256)} | {b"ab": 256, b"abc": 257}
    encoding = tiktoken.Encoding(
        "small", pat_str=r"\S+|\s+", mergeable_ranks=ranks, special_tokens={}
    )
    tokens = encoding.encode("abc abé")
    yield tokens, encoding.decode(tokens)
