package settings

import "outlog/internal/base/suggest"

// keySynonyms maps the keys of similar programs to outlog's keys. They only improve the error for
// an unknown key, and are never accepted in its place.
var keySynonyms = []suggest.Synonym{
	// The top level.
	{Guesses: "db sqlite source database_url", Word: "database"},
	{Guesses: "target targets webhooks destinations sinks outputs consumers delivery deliveries", Word: "deliver"},
	{Guesses: "cron crons crontab jobs timers recurring periodic", Word: "schedules"},
	{Guesses: "cdc tables", Word: "capture"},
	{Guesses: "data_dir directory", Word: "dir"},
	{Guesses: "alert alerts notifications", Word: "notify"},
	{Guesses: "port host listen bind address", Word: "http", Advice: "write http: HOST:PORT"},
	{
		Guesses: "worker workers",
		Word:    "deliver",
		Advice:  "workers need a pull target, as in deliver: { jobs: { pull: true } }",
	},

	// A target.
	{Guesses: "url uri endpoint", Word: "webhook"},
	{Guesses: "cmd exec run script", Word: "command"},
	{Guesses: "cwd cd chdir directory working_dir working_directory", Word: "workdir"},
	{Guesses: "environment variables vars", Word: "env"},
	{Guesses: "shell", Word: "env", Advice: "write env: { SHELL: /bin/bash }"},
	{Guesses: "event events event_types", Word: "types"},
	{Guesses: "filter if where condition", Word: "when"},
	{Guesses: "transform template payload", Word: "body"},
	{Guesses: "retry retries max_retries max_attempts", Word: "attempts"},
	{Guesses: "retry_delay retry_interval", Word: "backoff"},
	{Guesses: "rate_limit throttle", Word: "rate"},
	{Guesses: "parallel parallelism threads", Word: "concurrency"},
	{Guesses: "renamed_from old_name previous_name alias", Word: "formerly"},
	{Guesses: "batch_size", Word: "batch"},
	{Guesses: "signing_secret hmac", Word: "secrets"},
	{
		Guesses: "type kind",
		Word:    "types",
		Advice:  "types selects the events to deliver, and the key webhook, command, pull or mqtt selects the kind",
	},
	{
		Guesses: "worker workers queue poll",
		Word:    "pull",
		Advice:  "write pull: true to let workers fetch the events; concurrency sets how many run in parallel",
	},

	// A schedule.
	{Guesses: "schedule at expression", Word: "cron"},
	{Guesses: "every interval", Word: "cron", Advice: `write cron: "@every 5m"`},
	{Guesses: "tz zone location", Word: "timezone"},

	// A captured table.
	{Guesses: "fields", Word: "columns"},
	{Guesses: "filter when condition", Word: "where"},
	{Guesses: "primary_key", Word: "key"},
}
