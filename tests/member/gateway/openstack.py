"""Watches with etcd3gw while eight threads write. Exits once each watch has had every event."""
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import etcd3gw


def client():
    made = etcd3gw.client("127.0.0.1", int(sys.argv[1]), api_path="/v3/")
    made.session.trust_env = False
    return made


keys = {f"/service/{number}" for number in range(200)}
watches = [client().watch_prefix("/service/")[0] for _ in range(3)]
list(ThreadPoolExecutor(8).map(lambda key: client().put(key, "up"), keys))
seen = [{next(events)["kv"]["key"].decode() for _ in keys} for events in watches]
# The client's threads never end.
os._exit(seen != [keys] * 3)
