package run

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/internal/parked"
	"outlog/internal/platform"
)

// Target is where events are delivered to: one of a webhook, a command, and workers
// that pull.
type Target struct {
	Name        string
	Webhook     *url.URL
	Secrets     []deliver.Secret // none: outlog generates one
	Headers     http.Header
	Allow       []netip.Prefix
	Command     []string // with an absolute path
	Dir         string   // where a command runs: beside the configuration file
	Pull        bool
	Types       []string // with wildcards; none: all
	Concurrency int
	Timeout     time.Duration // of a webhook or command
	Attempts    int
	Skip        bool           // later events of an aggregate do not wait for a dead one
	Start       consumer.Start // when it runs for the first time
}

// Defaults of a target.
const (
	defaultConcurrency = 8
	defaultTimeout     = 30 * time.Second
	// With these delays 24 of them take three days on average.
	defaultAttempts = 25
	backoffMin      = 10 * time.Second
	backoffMax      = 5*time.Hour + 45*time.Minute
	// pullConcurrency bounds the events that workers have at once.
	pullConcurrency = 1024
)

// Kind says in a word what a target is.
func (t *Target) Kind() string {
	switch {
	case t.Pull:
		return "pull"
	case t.Webhook != nil:
		return "webhook"
	}
	return "command"
}

// To returns the destination of events, without anything that may be a secret.
func (t *Target) To() string {
	switch {
	case t.Webhook != nil:
		return "webhook at " + t.Webhook.Scheme + "://" + t.Webhook.Host
	case len(t.Command) > 0:
		return "command " + t.Command[0]
	}
	return "workers at /pull/" + url.PathEscape(t.Name)
}

// Same reports whether two targets have the same settings.
func (t *Target) Same(other *Target) bool {
	a, b := *t, *other
	a.Start, b.Start = consumer.Start{}, consumer.Start{} // it matters once
	return reflect.DeepEqual(a, b)
}

// target checks one entry below deliver.
func (c *Config) target(d *document, name string, v target) (Target, error) {
	at := "deliver." + name
	t := Target{Name: name, Pull: v.Pull, Types: v.Types, Concurrency: cmp.Or(v.Concurrency, defaultConcurrency), Attempts: cmp.Or(v.Attempts, defaultAttempts),
		Timeout: defaultTimeout, Start: consumer.Now}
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
		program, err := c.program(v.Command[0])
		if err != nil {
			fail("command", "%v", err)
		}
		t.Command, t.Dir = append([]string{program}, v.Command[1:]...), filepath.Dir(c.File)
	}
	if t.Pull {
		t.Concurrency = cmp.Or(v.Concurrency, pullConcurrency)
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
		if t.Pull {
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

// webhook checks what only a webhook has.
func (c *Config) webhook(d *document, at string, v target, t *Target) error {
	var errs []error
	for _, text := range v.Allow {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			var ip netip.Addr
			ip, err = netip.ParseAddr(text)
			prefix = netip.PrefixFrom(ip, ip.BitLen())
		}
		if err != nil {
			errs = append(errs, d.at(at+".allow", "%q is not an address, such as 10.0.0.5 or 10.0.0.0/8", text))
			continue
		}
		t.Allow = append(t.Allow, prefix)
	}
	address, err := c.value(d, at+".webhook", v.Webhook)
	if err != nil {
		errs = append(errs, err)
	} else if t.Webhook, err = url.Parse(address); err != nil {
		errs = append(errs, d.at(at+".webhook", "not a URL")) // the library's error shows it, with a password if there is one
	} else if err = deliver.CheckWebhook(t.Webhook, t.Allow); err != nil {
		if strings.Contains(address, "$") {
			err = fmt.Errorf("%w; write env:NAME for a value of the environment", err)
		}
		errs = append(errs, d.at(at+".webhook", "%v", err))
	}
	for _, reference := range v.Secrets {
		text, err := c.secret(d, at+".secrets", reference)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s, err := deliver.ParseSecret(text)
		if err != nil {
			errs = append(errs, d.at(at+".secrets", "%s is %v", reference, err))
		}
		t.Secrets = append(t.Secrets, s)
	}
	for _, name := range slices.Sorted(maps.Keys(v.Headers)) {
		read := c.value
		if isSecret(name) {
			read = c.secret
		}
		value, err := read(d, at+".headers."+name, v.Headers[name])
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if !isHeader(name) || strings.ContainsFunc(value, unicode.IsControl) {
			errs = append(errs, d.at(at+".headers."+name, "not a header that can be sent"))
			continue
		}
		if t.Headers == nil {
			t.Headers = http.Header{}
		}
		t.Headers.Set(name, value)
	}
	return errors.Join(errs...)
}

// isSecret reports whether a header's name suggests that its value is a secret.
func isSecret(header string) bool {
	header = strings.ToLower(header)
	return slices.ContainsFunc([]string{"authorization", "cookie", "token", "key", "secret", "password"}, func(part string) bool { return strings.Contains(header, part) })
}

func isHeader(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(r rune) bool {
		return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '-' && r != '_'
	})
}

// program finds a command's program: beside the file if the name has a slash, else in
// PATH.
func (c *Config) program(name string) (string, error) {
	bare := filepath.Base(name) == name
	if !bare {
		name = platform.Absolute(c.path(name)) // joining drops "./", and LookPath would search PATH
	}
	path, err := exec.LookPath(name)
	if err != nil && !errors.Is(err, exec.ErrDot) {
		if _, e := os.Stat(c.path(name)); e == nil && bare {
			return "", fmt.Errorf("%s is not in PATH; write ./%[1]s for the file beside the configuration", name)
		}
		var found *exec.Error
		if errors.As(err, &found) {
			err = found.Err
		}
		if info, e := os.Stat(name); e == nil && !info.IsDir() {
			return "", errors.New(name + " may not be executed: `chmod +x` it")
		}
		if strings.Contains(filepath.Base(name), " ") {
			return "", fmt.Errorf("%s: %w; separate program and arguments with commas", name, err)
		}
		return "", errors.New(name + ": " + err.Error())
	}
	return filepath.Abs(path)
}
