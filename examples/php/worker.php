<?php
// Ask outlog for events and work on them, one after the other.
//
//     OUTLOG_TOKEN=$(cat app.db.outlog/outlog.db.token) php worker.php http://127.0.0.1:7117/pull/reports

function post(string $url, array $document = []): array
{
    $options = ['method' => 'POST', 'content' => json_encode((object) $document), 'timeout' => 60, 'ignore_errors' => true];
    $options['header'] = ['Content-Type: application/json', 'Authorization: Bearer ' . getenv('OUTLOG_TOKEN')];
    while (($answer = @file_get_contents($url, false, stream_context_create(['http' => $options]))) === false) {
        sleep(1); // outlog restarts: the lease outlasts that
    }
    return json_decode($answer, true) ?? [];
}

function work(array $event): void
{
    echo "$event[event_id] $event[type] $event[aggregate_id] ", json_encode($event['payload']), "\n";
}

while (true) {
    foreach (post("$argv[1]?max=10&wait=30s&lease=60s")['events'] ?? throw new Exception('outlog refuses: check OUTLOG_TOKEN and the URL') as $event) {
        $receipts = ['receipts' => [$event['receipt']]];
        try {
            work($event);
        } catch (Throwable $error) {
            post("$argv[1]/nack", $receipts + ['error' => $error->getMessage()]);
            continue;
        }
        post("$argv[1]/ack", $receipts); // 409 if the lease was over: the event comes again
    }
}
