// The application of TestCommonWebServers, for Node.
const fs = require("fs");
const http = require("http");
const os = require("os");

http.createServer((request, response) => {
  const number = request.url.split("?")[1];
  if (request.method === "POST") fs.appendFileSync("/run/orders", `${number}\n`);
  response.setHeader("X-Server", os.hostname());
  setTimeout(() => response.end(number), 40);
}).listen(80);
