<?php
// Answers with the time and a token, after a timed wait.

[$now, $start] = [microtime(true), hrtime(true)];
time_sleep_until($now + 0.05);
if (hrtime(true) - $start < 40e6) {
    error_log('the wait ended early');
    exec('kill -9 ' . getmypid());
}
printf('%.6f %s %d', $now, bin2hex(random_bytes(16)), mt_rand());
