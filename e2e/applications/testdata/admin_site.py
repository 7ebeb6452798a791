"""Logs in to Django's admin site, and adds groups. A form that was executed twice would be refused."""

import http.client
import http.cookies
import itertools
import re
import urllib.parse

from trial import HOST, NUMBER, PORT, USER, expect, run


def client():
    web = http.client.HTTPConnection(HOST, PORT)
    web.connect()
    web.auto_open = False
    cookies = http.cookies.SimpleCookie()

    def request(method, path, status, body=None):
        headers = {
            "Cookie": "; ".join(f"{name}={cookie.value}" for name, cookie in cookies.items()),
            "Content-Type": "application/x-www-form-urlencoded",
        }
        web.request(method, "/admin/" + path, body, headers)
        response = web.getresponse()
        for header in response.headers.get_all("Set-Cookie", []):
            cookies.load(header)
        expect(response.status, status)
        return response.read().decode()

    def submit(path, **form):
        form["csrfmiddlewaretoken"] = re.search('name="csrfmiddlewaretoken" value="(.*?)"', request("GET", path, 200))[1]
        request("POST", path, 302, urllib.parse.urlencode(form))

    submit("login/", username=USER, password="secret", next="/admin/")
    for n in itertools.count(1):
        submit("auth/group/add/", name=f"team-{NUMBER}-{n}")
        page = request("GET", f"auth/group/?q=team-{NUMBER}-", 200)
        expect(re.findall(r"(?m)^\s*(\d+) groups?$", page), [str(n)])
        yield


run(client)
