<?php
// php -S 127.0.0.1:9000 login.php
//
// A login with PHP's own sessions: POST /register, POST /login, GET /me.

function respond(int $status, array $value): never
{
    http_response_code($status);
    header('Content-Type: application/json');
    exit(json_encode($value) . "\n");
}

// A checkpoint keeps the program's folder, so the state lives there.
is_dir('state') || mkdir('state');
session_start(['save_path' => realpath('state'), 'cookie_httponly' => true]);

$user = (string) filter_input(INPUT_POST, 'user');
$password = (string) filter_input(INPUT_POST, 'password');
$file = 'state/user_' . hash('sha256', $user);

switch ("{$_SERVER['REQUEST_METHOD']} {$_SERVER['REQUEST_URI']}") {
    case 'POST /register':
        if ($user === '' || $password === '' || is_file($file)) {
            respond(400, ['error' => 'choose an unused name and a password']);
        }
        file_put_contents($file, password_hash($password, PASSWORD_DEFAULT));
        respond(201, ['user' => $user]);
    case 'POST /login':
        if (!is_file($file) || !password_verify($password, file_get_contents($file))) {
            respond(403, ['error' => 'wrong name or password']);
        }
        session_regenerate_id(true);
        $_SESSION = ['user' => $user, 'since' => gmdate('Y-m-d\TH:i:s\Z')];
        respond(200, $_SESSION);
    case 'GET /me':
        $_SESSION ? respond(200, $_SESSION) : respond(403, ['error' => 'log in first']);
    default:
        respond(404, ['error' => 'there is no such page']);
}
