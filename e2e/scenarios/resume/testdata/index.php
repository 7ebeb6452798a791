<?php
// The application of TestCommonWebServers, for Apache.
if ($_SERVER['REQUEST_METHOD'] == 'POST') {
    file_put_contents('/run/orders', $_SERVER['QUERY_STRING'] . "\n", FILE_APPEND);
}
usleep(40000);
header('X-Server: ' . gethostname());
echo $_SERVER['QUERY_STRING'];
