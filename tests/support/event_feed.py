"""An event stream whose content a test chooses, to show a dashboard states that are costly to produce."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class EventFeed(ThreadingHTTPServer):
    """Sends its events to each reader, and then repeats the last one every second, as a node would."""

    def __init__(self, events: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self.events = events
        self.changed = threading.Condition()

    def send(self, events: str) -> None:
        """Replace the events. While they are empty, every stream ends immediately."""
        with self.changed:
            self.events = events
            self.changed.notify_all()


class _Handler(BaseHTTPRequestHandler):
    server: EventFeed

    def do_GET(self) -> None:
        feed, sent = self.server, ""
        with suppress(ConnectionError), feed.changed:
            self.wfile.write(b"HTTP/1.0 200 OK\r\ncontent-type: text/event-stream\r\n\r\nretry: 100\n\n")
            while feed.events:
                self.wfile.write((sent[sent.rindex("event: ") :] if sent == feed.events else feed.events).encode())
                sent = feed.events
                feed.changed.wait(1)


@contextmanager
def event_feed(events: str) -> Iterator[EventFeed]:
    with EventFeed(events) as feed:
        threading.Thread(target=feed.serve_forever, args=(0.01,)).start()
        try:
            yield feed
        finally:
            feed.send("")
            feed.shutdown()
