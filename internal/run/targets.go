package run

import (
	"cmp"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/internal/parked"
)

// target checks one entry below deliver.
func (c *Config) target(d *document, name string, v target) (Target, error) {
	at := "deliver." + name
	t := Target{Name: name, Types: v.Types, Concurrency: cmp.Or(v.Concurrency, deliver.DefaultConcurrency), Attempts: cmp.Or(v.Attempts, deliver.DefaultAttempts),
		Timeout: deliver.DefaultTimeout, Start: consumer.Now}
	var errs []error
	fail := func(key, format string, args ...any) {
		errs = append(errs, d.at(strings.TrimSuffix(at+"."+key, "."), format, args...))
	}
	if !parked.IsConsumer(name) {
		fail("", "a name has 1 to 64 printable characters, and is not relay")
	}
	kinds := 0
	for _, is := range []bool{v.Webhook != "", len(v.Command) > 0, v.Pull} {
		if is {
			kinds++
		}
	}
	if kinds != 1 {
		fail("", "needs one of webhook: URL, command: [PROGRAM] and pull: true")
	}
	if v.Webhook == "" {
		for key, given := range map[string]bool{"secrets": len(v.Secrets) > 0, "headers": len(v.Headers) > 0, "allow": len(v.Allow) > 0} {
			if given {
				fail(key, "only a webhook has this")
			}
		}
	} else {
		errs = append(errs, c.webhook(d, at, v, &t))
	}
	if len(v.Command) > 0 {
		t.To = &deliver.Command{Args: v.Command, Dir: filepath.Dir(c.File)}
	}
	if v.Pull {
		t.To, t.Concurrency = &deliver.Pull{}, cmp.Or(v.Concurrency, deliver.DefaultPullConcurrency)
	}
	if errors.Join(errs...) == nil {
		for _, wrong := range deliver.SettingErrors(t.To.Check()) {
			if wrong.Key == "webhook" && strings.Contains(v.Webhook, "$") {
				wrong.Text += "; write env:NAME for a value of the environment"
			}
			fail(wrong.Key, "%s", wrong.Text)
		}
	}
	given := func(key string) bool { return d.places[at+"."+key] != nil }
	if given("types") && len(v.Types) == 0 {
		fail("types", "the list is empty; name types, or leave the key out for all")
	}
	for _, pattern := range v.Types {
		if pattern == "" {
			fail("types", "a type is empty")
		}
	}
	if t.Concurrency < 1 || t.Concurrency > 1024 || given("concurrency") && v.Concurrency == 0 {
		fail("concurrency", "must be 1 to 1024")
	}
	if t.Attempts < 1 || t.Attempts > 1000 || given("attempts") && v.Attempts == 0 {
		fail("attempts", "must be 1 to 1000")
	}
	if v.Timeout != "" {
		var err error
		if t.Timeout, err = admin.ParseDuration(v.Timeout); err != nil || t.Timeout < time.Second || t.Timeout > 24*time.Hour {
			fail("timeout", "%q is not a duration from 1s to 24h", v.Timeout)
		}
		if v.Pull {
			fail("timeout", "a worker says itself how long it needs, with lease")
		}
	}
	switch v.OnDead {
	case "", "block":
	case "skip":
		t.Skip = true
	default:
		fail("on_dead", "must be block (later events of the aggregate wait) or skip (they go on)")
	}
	var ok bool
	if t.Start, ok = start(v.From); !ok {
		fail("from", "must be beginning, now, or the position after which it begins")
	}
	return t, errors.Join(errs...)
}

// start reads the value of from.
func start(from string) (consumer.Start, bool) {
	switch from {
	case "", "now":
		return consumer.Now, true
	case "beginning":
		return consumer.Beginning, true
	}
	position, err := strconv.ParseInt(from, 10, 64)
	return consumer.At(position), err == nil && position >= 0
}

// webhook resolves the references in the settings of a webhook.
func (c *Config) webhook(d *document, at string, v target, t *Target) error {
	var errs []error
	resolve := func(read func(*document, string, string) (string, error), key, text string) string {
		value, err := read(d, at+"."+key, text)
		if errs = append(errs, err); value != text {
			t.Known = append(t.Known, value)
		}
		return value
	}
	w := &deliver.Webhook{URL: resolve(c.value, "webhook", v.Webhook), Network: deliver.Network{Allow: v.Allow}, Headers: map[string]string{}}
	for _, reference := range v.Secrets {
		w.Secrets = append(w.Secrets, resolve(c.secret, "secrets", reference))
	}
	for _, name := range slices.Sorted(maps.Keys(v.Headers)) {
		read := c.value
		if deliver.IsSecretHeader(name) {
			read = c.secret
		}
		w.Headers[name] = resolve(read, "headers."+name, v.Headers[name])
	}
	t.To = w
	return errors.Join(errs...)
}
