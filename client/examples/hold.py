import os, queue, threading, time
from collections import deque
import grpc
from glockwork.hold_pb2 import HoldReply, HoldRequest  # or: protoc --python_out=. hold.proto

now = lambda: time.clock_gettime(time.CLOCK_BOOTTIME)
socket = os.environ.get("GLOCKWORK_AGENT", "/run/glockwork") + "/hold"
channel = grpc.insecure_channel("unix:" + socket, [("grpc.default_authority", "localhost")])
hold = channel.stream_stream("/glockwork.v1.Agent/Hold", HoldRequest.SerializeToString, HoldReply.FromString)
requests = queue.SimpleQueue()
requests.put(HoldRequest(name=b"nightly", mode="EX"))
started = now()  # before the call
replies = hold(iter(requests.get, None))
state = deque([next(reply for reply in replies if reply.granted)], maxlen=1)
threading.Thread(target=state.extend, args=[replies], daemon=True).start()  # keeps the newest reply
for step in range(int(os.environ.get("STEPS", 3))):
    if (checked := now()) >= started + state[0].believe_ms / 1000:
        raise SystemExit("the lock is lost")
    print("working at", checked, "with token", state[0].token, flush=True)
    time.sleep(0.05)
requests.put(None)  # gives the lock back
