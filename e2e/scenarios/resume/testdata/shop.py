"""The application of TestCommonWebServers, for gunicorn. It works only briefly, because the default is a single worker."""
import socket
import time


def application(request, start_response):
    request["wsgi.input"].read()
    number = request["QUERY_STRING"]
    if request["REQUEST_METHOD"] == "POST":
        with open("/run/orders", "a") as orders:
            orders.write(number + "\n")
    time.sleep(0.002)
    start_response("200 OK", [("X-Server", socket.gethostname())])
    return [number.encode()]
