<?php
// Stores and lists notes through PDO, which reads the PG* variables.

$db = new PDO('pgsql:');
if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $db->prepare('INSERT INTO notes (text) VALUES (?)')->execute([file_get_contents('php://input')]);
}
header('Content-Type: application/json');
echo json_encode($db->query('SELECT text FROM notes ORDER BY id')->fetchAll(PDO::FETCH_COLUMN));
