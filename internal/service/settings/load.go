package settings

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"outlog/internal/base/platform"
)

// Input is where the settings of a service come from.
type Input struct {
	Service Service
	// File is the path of outlog.yaml. It is empty if there is no file.
	File string
	// Flags holds the flags by name, without dashes. Only a List has several values.
	Flags map[string][]string
	// ServiceOverrides holds the Overrides with which the service was started, for a command that
	// works on the service's directory. They override the file, and the command's own variables and
	// flags override them.
	Started map[string][]string
	// OnlyKeys makes Load read just these keys of the file, and ignore variables, flags and
	// targets. No secret is read then, unless its key is listed.
	Only []string
	// WithVariables lets variables override the keys in OnlyKeys.
	Variables bool
}

// origins records where the values of a Config came from.
type origins struct {
	// File is the path of outlog.yaml. It is empty if there is no file.
	File string
	// Warnings are about settings that are valid, but probably not what was meant.
	Warnings []string

	service Service
	// raw holds everything that the user has set, by full key. It also has entries for sections,
	// targets and single headers, so that errors can point to their lines.
	given map[string]*given
	// expansions maps each ${NAME} that the file uses to its value.
	expanded map[string]string
	// secrets holds every token, and every value that was read from a variable or a file.
	secrets []string
	// overrides holds the values of flags and variables.
	overrides map[*Row][]string
}

// rawSetting is a value as the user wrote it, before it is decoded.
type given struct {
	position        // The position of the key, if the value is from the file.
	by       string // The flag or variable that set the value. It is empty for the file.
	value    *value
}

// newConfig returns a Config in which nothing is set.
func newConfig(service Service, file string) *Config {
	return &Config{origins: origins{
		File:      file,
		service:   service,
		given:     map[string]*given{},
		expanded:  map[string]string{},
		overrides: map[*Row][]string{},
	}}
}

// Service returns the service that the settings are for.
func (c *Config) Service() Service { return c.service }

// Given reports whether a key, or any key below it, was set by the file, a variable or a flag.
func (c *Config) Given(key string) bool {
	for name, g := range c.given {
		isKeyOrChild := name == key || strings.HasPrefix(name, key+".")
		if isKeyOrChild && g.value.shape != mapping {
			return true
		}
	}
	return false
}

// maxFile limits the configuration file and files with secrets, so that a wrong path cannot
// exhaust memory.
const maxFile = 1 << 20

func readSmall(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if len(text) > maxFile {
		return nil, fmt.Errorf("%s is larger than 1 MiB; check that it is the right file", path)
	}
	return text, err
}

// Load reads and checks each setting. It changes nothing on disk.
//
// If the file cannot be read or is not valid YAML, the Config is nil. Otherwise the error joins
// an *Error for each invalid setting, and the Config has the valid ones.
func Load(in Input) (*Config, error) {
	c := newConfig(in.Service, in.File)

	var errs []error
	var targets []pair
	if in.File != "" {
		text, err := readSmall(in.File)
		if err != nil {
			return nil, err
		}
		root, err := parse(in.File, text)
		if err != nil {
			return nil, err
		}
		if root.shape != mapping {
			return nil, &Error{
				File:   in.File,
				Line:   root.line,
				Column: root.column,
				Text:   "expected lines of key: value, with a space after each colon",
			}
		}

		errs = c.index("", root)
		if v := root.get(deliverKey); v != nil {
			targets = v.pairs
		}
	}

	if in.Only == nil || in.Variables {
		c.override(in)
	}
	if in.Only != nil {
		return c, c.readOnly(in.Only)
	}

	for _, r := range Rows(c.service) {
		errs = append(errs, (&reader{Config: c}).read(r, r.name(), r.Field(c)))
	}
	errs = append(errs, c.readTargets(targets), c.finish())
	c.warn()
	return c, errors.Join(errs...)
}

// decodeOnly decodes the settings that have one of the keys.
func (c *Config) readOnly(keys []string) error {
	var errs []error
	for _, r := range Rows(c.service) {
		if slices.Contains(keys, r.Key) {
			errs = append(errs, (&reader{Config: c}).read(r, r.Key, r.Field(c)))
		}
	}
	return errors.Join(errs...)
}

// indexSection stores the entries of a mapping and of its subsections in c.raw, and returns an
// error for each unknown key. The section "" is the top level. Top-level keys that begin with
// x- are ignored, so that they can hold YAML anchors.
func (c *Config) index(section string, v *value) (errs []error) {
	valid := keysBelow(section)
	for _, p := range v.pairs {
		key := strings.TrimPrefix(section+"."+p.key, ".")
		if section == "" && strings.HasPrefix(key, "x-") {
			continue
		}

		if !slices.Contains(valid, p.key) {
			errs = append(errs, c.unknownKey(key, p, valid))
			continue
		}
		if p.value.isEmpty() {
			continue
		}
		c.given[key] = &given{position: p.position, value: p.value}

		isSection := len(keysBelow(key)) > 0
		needsMapping := isSection || key == deliverKey
		switch {
		case key == deliverKey && p.value.shape == sequence:
			errs = append(errs, c.errorf(key, "targets are not a list; write each name as a key without a dash, as in crm: { webhook: URL }"))
		case needsMapping && p.value.shape != mapping:
			errs = append(errs, c.errorf(key, "%v", errNotMapping))
		case isSection:
			errs = append(errs, c.index(key, p.value)...)
		}
	}
	return errs
}

// applyOverrides replaces the file's values with those from outside the file. A flag wins over
// a variable, and a variable over the service's recorded overrides. An empty value counts as
// not set.
func (c *Config) override(in Input) {
	for _, r := range Rows(c.service) {
		by, texts := "--"+r.Flag, in.Flags[r.Flag]
		if variable := r.Variable(c.service); len(texts) == 0 && variable != "" {
			by, texts = variable, []string{os.Getenv(variable)}
			if r.List {
				texts = strings.Split(texts[0], ",")
			}
		}
		if allEmpty(texts) {
			by, texts = "--"+r.Flag+ofTheService, in.Started[r.Flag]
		}
		if allEmpty(texts) {
			continue
		}

		c.overrides[r] = texts
		v := &value{text: texts[len(texts)-1], quoted: true}
		if r.List {
			v = &value{shape: sequence}
			for _, text := range texts {
				v.items = append(v.items, &value{text: text, quoted: true})
			}
		}
		c.given[r.name()] = &given{by: by, value: v}
	}

	c.shareCredentials()
}

func allEmpty(texts []string) bool { return strings.Join(texts, "") == "" }

// recordedSuffix follows the name of a flag whose value comes from Input.ServiceOverrides.
const ofTheService = " of the service"

// IsRecorded reports whether a setting comes from Input.ServiceOverrides. URLs and commands are
// shortened there, because they may contain secrets.
func (c *Config) Recorded(key string) bool {
	return c.given[key] != nil && strings.HasSuffix(c.given[key].by, ofTheService)
}

// HiddenSecret replaces the value of a secret in the result of Overrides.
const Hidden = "(hidden-secret-value)"

// Overrides returns the settings that were given by flags and variables, by flag name, in a form
// that can be stored: without secrets, and with absolute paths.
func (c *Config) Overrides() map[string][]string {
	all := map[string][]string{}
	for r, texts := range c.overrides {
		for _, text := range texts {
			switch r.Type {
			case Secret:
				text = Hidden
			case Path, File:
				text = platform.Absolute(text)
			default:
				text = r.hide(text, false)
			}
			all[r.Flag] = append(all[r.Flag], text)
		}
	}
	return all
}

// shareCredentials applies the --nats flags to each NATS connection of the node. The file has
// separate keys for the stream, for upstream and for collect, but the command line has only one
// set of flags.
func (c *Config) shareCredentials() {
	// With --collect, --nats-url names the servers to collect from, and not those of the stream.
	if g := c.given["--collect"]; g != nil {
		if on, _ := parseBool(g.value.text); on && c.overridden("nats.url") {
			c.given["collect.url"] = c.given["nats.url"]
			delete(c.given, "nats.url")
		}
	}

	isListening := c.Given("nats.listen")
	hasExternalStream := c.Given("nats.url")
	joinsHub := c.Given("join") && !hasExternalStream

	for _, field := range []string{"creds", "token", "ca", "cert", "key"} {
		key := "nats." + field
		protectsEmbeddedServer := isListening && field != "creds"
		if !c.overridden(key) || protectsEmbeddedServer {
			continue
		}

		// A join token supplies the hub's URL and the login, so only the TLS flags apply there.
		isTLS := field != "creds" && field != "token"
		g := c.given[key]
		for _, section := range []string{"upstream", "collect"} {
			isForHub := section == "upstream" && joinsHub && isTLS
			if !isForHub && !c.Given(section+".url") {
				continue
			}
			c.given[section+"."+field] = g
			if !hasExternalStream {
				delete(c.given, key)
			}
		}
	}
}

// overridden reports whether a flag or variable sets a key.
func (c *Config) overridden(key string) bool { return c.given[key] != nil && c.given[key].by != "" }

// finalize normalizes and validates the fields for which the type of their row is not enough.
func (c *Config) finish() error {
	c.Synchronous = strings.ToUpper(c.Synchronous)
	if section := c.given["collect"]; section != nil && len(section.value.pairs) > 0 {
		c.Collects = true
	}

	if new(slog.Level).UnmarshalText([]byte(c.LogLevel)) != nil {
		e := c.errorf("log_level", "must be debug, info, warn or error")
		e.Usage = c.overridden("log_level")
		return e
	}
	return nil
}

// Level returns the lowest level that is logged.
func (c *Config) Level() (level slog.Level) {
	_ = level.UnmarshalText([]byte(c.LogLevel)) // Load has validated the text.
	return level
}

// fewMinutes matches a number of minutes that was probably meant as months.
var fewMinutes = regexp.MustCompile(`^([12]?\d|3[0-6]) ?m$`)

// addWarnings warns of likely mistakes outside the targets.
func (c *Config) warn() {
	if g := c.given["retention"]; g != nil && fewMinutes.MatchString(g.value.text) {
		n := int(c.Retention.Minutes())
		c.warnf("retention", "%s means minutes, not months; write %dd if you meant months, or %dmin to silence this warning", g.value.text, 30*n, n)
	}

	c.warnOfReusedToken("read_token", c.Access.ReadToken)
	c.warnOfReusedToken("post_token", c.PostToken)
	c.warnOfUnknownVariables()
	c.warnOfServeVariables()
}

// warnOfReusedToken warns if a restricted token is the same as the token that allows
// everything.
func (c *Config) warnOfReusedToken(key, token string) {
	isKnown := token != "" && token != Hidden
	if isKnown && token == c.Access.Token {
		c.warnf(key, "it has the same value as token, so it allows everything; use a different value")
	}
}

// warnOfUnknownVariables warns of each OUTLOG_RUN_ variable that belongs to no setting.
func (c *Config) warnOfUnknownVariables() {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		isRead := slices.ContainsFunc(Rows(Run), func(r *Row) bool { return r.Variable(Run) == name })
		if c.service == Run && strings.HasPrefix(name, "OUTLOG_RUN_") && !isRead {
			c.Warnings = append(c.Warnings, "outlog does not read "+name+"; "+suggestVariable(name))
		}
	}
}

// warnOfServeVariables warns of a variable that only `outlog serve` reads, if the user probably
// meant it for the same setting of `outlog run`.
func (c *Config) warnOfServeVariables() {
	for _, r := range Rows(c.service) {
		variable := r.Variable(Serve)
		isInBothServices := r.Only == ""
		isIgnored := variable != "" && variable != r.Variable(c.service)
		if isInBothServices && isIgnored && os.Getenv(variable) != "" && !c.Given(r.Key) {
			warning := fmt.Sprintf("%s applies only to outlog serve; for outlog run, set %s or the key %s", variable, r.Variable(Run), r.Key)
			c.Warnings = append(c.Warnings, warning)
		}
	}
}

func (c *Config) warnf(key, format string, args ...any) {
	c.Warnings = append(c.Warnings, c.errorf(key, format, args...).Error())
}

// suggestVariable returns advice for an unknown variable that begins with OUTLOG_RUN_.
func suggestVariable(name string) string {
	// The user may have derived the name from either the flag or the key.
	variables := map[string]string{}
	for _, r := range Rows(Run) {
		if v := r.Variable(Run); v != "" {
			variables[strings.ReplaceAll(r.Flag, "-", "_")] = v
			variables[r.name()] = v
		}
	}

	if near := Nearest(strings.TrimPrefix(name, "OUTLOG_RUN_"), slices.Sorted(maps.Keys(variables))); near != "" {
		return "did you mean " + variables[near] + "?"
	}
	return "`outlog run --help` lists the variables"
}
