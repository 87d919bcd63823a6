"""python3 client.py --policy policy.txt [-X METHOD] [-H 'name: value'].. [-d DATA] URL

Prints the body of a verified response to stdout, and the verdict to stderr. The exit code is
1 for a refusal or no response, 2 for a usage error, and 3 if verification fails. The
verdict `soft` is only a sequencer's promise; `--wait final` waits for the quorum's proof.
"""

import argparse
import http.client
import sys
import urllib.parse

from quorate_fetch import Refused, ask, fetch_verified, is_refusal, send
from quorate_verify import NotVerified, Policy

# Programs also import these from here.
__all__ = ["Refused", "ask", "fetch_verified", "header", "is_refusal", "main"]


def header(line):
    name, colon, value = line.partition(":")
    if not colon:
        raise argparse.ArgumentTypeError(f"not a header: {line}")
    return name.encode("latin-1"), value.strip(" \t").encode("latin-1")


def main():
    parser = argparse.ArgumentParser(description="Prints the body of a verified response.")
    parser.add_argument("--policy", required=True, type=argparse.FileType("rb"))
    parser.add_argument("-X", "--request", metavar="METHOD")
    parser.add_argument("-H", "--header", action="append", default=[], type=header)
    parser.add_argument("-d", "--data", type=str.encode)
    parser.add_argument("--max-age", type=float, metavar="SECONDS")
    parser.add_argument("--also", action="append", default=[], metavar="URL")
    parser.add_argument("--wait", choices=["soft", "final"], default="soft")
    parser.add_argument("--max-time", type=float, metavar="SECONDS")
    parser.add_argument("url")
    options = parser.parse_args()
    for url in options.url, *options.also:
        if urllib.parse.urlsplit(url).scheme not in ("http", "https"):
            parser.error(f"not an http or https URL: {url}")
    method = options.request or ("GET" if options.data is None else "POST")
    try:
        exchange = send(
            options.url, Policy.from_saved(options.policy.read()), method, options.header,
            options.data or b"", options.max_age, also=options.also, wait=options.wait,
            max_time=options.max_time,
        )
    except NotVerified as error:
        print(f"not verified[{error.code}]: {error}", file=sys.stderr)
        return 3
    except Refused as refusal:
        print(f"refused{refusal}", file=sys.stderr)
        return 1
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"no response: {error}", file=sys.stderr)
        return 1
    sys.stdout.buffer.write(exchange.response.body)
    print(exchange.verdict, file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
