<?php
// A PHP and SQLite application, for bench/serial.sh. Each request writes a note, and returns the newest ones.
$database = new PDO('sqlite:notes.db');
$database->exec('create table if not exists notes (id integer primary key, at)');
$database->prepare('insert into notes (at) values (?)')->execute([microtime(true)]);
$body = json_encode($database->query('select * from notes order by id desc limit 5')->fetchAll(PDO::FETCH_NUM));
header('Content-Type: application/json');
header('Content-Length: ' . strlen($body));
echo $body;
