import sys
import time

from glockwork import election, locks


def lead(address: str) -> None:
    with election.campaign("db", address) as leadership:
        while True:
            print(f"{address} leads with token {leadership.token}", flush=True)
            time.sleep(0.05)


def observe() -> None:
    for leader in election.observe("db"):
        if leader is None:
            print("nobody leads", flush=True)
        else:
            print(f"{leader.value.decode()} leads with token {leader.token}", flush=True)


while True:
    try:
        if sys.argv[1] == "observe":
            observe()
        else:
            lead(sys.argv[1])
    except locks.LockLost as lost:
        print("campaigning again:", lost, file=sys.stderr)
