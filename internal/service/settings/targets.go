package settings

import (
	"errors"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/jq"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mqtt"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/parked"
)

const (
	// deliverKey is the key below which the file lists targets.
	deliverKey = "deliver"
	// flagTarget is the name of the target that --webhook adds.
	flagTarget = "webhook"
)

func targetKey(name, key string) string {
	return keyBelow(deliverKey+"."+name, key)
}

// keyBelow returns the full name of a key in a section. The key "" is the section itself.
func keyBelow(section, key string) string {
	return strings.TrimSuffix(section+"."+key, ".")
}

// targetKeys returns the keys of all kinds of targets.
func targetKeys() (keys []string) {
	for _, r := range targetTable {
		if !slices.Contains(keys, r.Key) {
			keys = append(keys, r.Key)
		}
	}
	return keys
}

// targetRows returns the rows that apply to a kind of target, limited to the given keys.
func targetRows(kind string, keys []string) (rows []*Row) {
	for i := range targetTable {
		if targetTable[i].appliesTo(kind) && slices.Contains(keys, targetTable[i].Key) {
			rows = append(rows, &targetTable[i])
		}
	}
	return rows
}

// decodeTargets fills c.Targets, sorted by name, from the entries below deliver and from
// --webhook.
func (c *Config) readTargets(entries []pair) error {
	var errs []error
	var names []string
	for _, p := range entries {
		c.given[targetKey(p.key, "")] = &given{position: p.position, value: p.value}
		if err := c.indexTarget(p.key, p.value); err != nil {
			errs = append(errs, err)
			continue
		}
		names = append(names, p.key)
	}
	if c.Webhook != "" {
		c.given[targetKey(flagTarget, "webhook")] = c.given["--webhook"]
		names = append(names, flagTarget)
	}

	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		t, err := c.readTarget(name)
		if t.To != nil {
			c.Targets = append(c.Targets, t)
			c.warnOfTypes(t)
			c.warnOfLiterals(targetKey(name, ""), t)
			c.warnOfRequests(targetKey(name, ""), t)
			c.warnOfPlaceholders(targetKey(name, ""))
		}
		errs = append(errs, err)
	}
	c.warnOfSharedClientIDs()

	// Each target must mask all secrets, because a command inherits the environment and may print
	// any of them.
	for i := range c.Targets {
		c.Targets[i].KnownSecrets = c.secrets
		c.Targets[i].Redact = c.Redact
	}
	return errors.Join(errs...)
}

// indexTarget stores the keys of a target in c.raw, and refuses unknown ones.
func (c *Config) indexTarget(name string, v *value) error {
	if v.shape != mapping && !v.isEmpty() {
		return c.notATarget(name)
	}
	return c.indexKeys(targetKey(name, ""), v, targetKeys())
}

// indexTargetKeys stores the non-empty entries of a target or Destination in c.raw. It returns
// an error for each key that is not in valid.
func (c *Config) indexKeys(section string, v *value, valid []string) error {
	var errs []error
	for _, p := range v.pairs {
		key := keyBelow(section, p.key)
		hasChildren := len(p.value.items)+len(p.value.pairs) > 0
		hasText := p.value.shape == scalar && !p.value.isEmpty()

		switch {
		case !slices.Contains(valid, p.key):
			errs = append(errs, c.unknownKey(key, p, valid))
		case p.key == "types" && p.value.text == "" && !hasChildren:
			c.given[key] = &given{position: p.position, value: p.value}
			errs = append(errs, c.errorf(key, "the list is empty; list event types, or remove the key to deliver all"))
		case hasText || hasChildren:
			c.given[key] = &given{position: p.position, value: p.value}
		}
	}
	return errors.Join(errs...)
}

// selectedKinds returns the rows of those keys in a section that select a kind of target, such
// as webhook or pull. A valid target has exactly one.
func (c *Config) kindsOf(section string) (kinds []*Row) {
	for i := range targetTable {
		r := &targetTable[i]
		g := c.given[keyBelow(section, r.Key)]
		if r.New == nil || g == nil {
			continue
		}

		// `pull: false` selects nothing. An invalid value does, so that decoding reports it.
		isTurnedOff := r.Type == Bool && isFalse(g.value.text)
		if !isTurnedOff {
			kinds = append(kinds, r)
		}
	}
	return kinds
}

func isFalse(text string) bool {
	on, err := parseBool(text)
	if err != nil {
		return false
	}
	return !on
}

// decodeTarget decodes and validates one target. The result's To is nil if the target does not
// select exactly one kind.
func (c *Config) readTarget(name string) (deliver.Spec, error) {
	t := deliver.Spec{Name: name}
	section := targetKey(name, "")
	err := c.readKeys(&t, section, targetKeys())
	if t.To == nil {
		return t, err
	}
	if !parked.IsConsumerName(name) {
		err = errors.Join(c.errorf(section, "a target's name has 1 to 64 printable characters, and is not relay"), err)
	}

	t.KnownSecrets = slices.Clone(c.secrets)
	t.Reread = func() (deliver.Spec, error) {
		// Decoding modifies the Config, and other goroutines read c, so use a copy.
		again := &Config{origins: c.origins}
		again.given = maps.Clone(c.given)
		again.expanded = maps.Clone(c.expanded)
		again.secrets = slices.Clone(c.secrets)
		return again.readTarget(name)
	}

	if err != nil {
		return t, err
	}
	return t, c.checkTarget(section, t)
}

// decodeTargetKeys decodes the keys of a section into spec. spec.To stays nil if the section
// does not select exactly one kind of target.
func (c *Config) readKeys(t *deliver.Spec, section string, valid []string) error {
	kinds := c.kindsOf(section)
	if len(kinds) != 1 {
		return c.noKind(section, valid)
	}
	t.To = kinds[0].New(filepath.Dir(c.File))

	d := &reader{Config: c}
	rows := targetRows(kinds[0].Key, valid)
	var errs []error
	for _, r := range rows {
		earlier := len(c.secrets)
		key := keyBelow(section, r.Key)
		field := r.Target(t)
		if r.isMapping(c.given[key]) {
			field = r.Mapping(t)
		}
		errs = append(errs, d.read(r, key, field))
		if r.Key == "webhook" {
			webhookOf(t).URLSecrets = c.secretsAfter(earlier)
		}
	}

	// Refuse the keys that belong to other kinds of target.
	for _, r := range targetTable {
		key := keyBelow(section, r.Key)
		appliesToKind := slices.ContainsFunc(rows, func(own *Row) bool { return own.Key == r.Key })
		if r.New == nil && c.given[key] != nil && !appliesToKind {
			errs = append(errs, c.errorf(key, "only a %s target has this key", either(r.Kinds)))
		}
	}
	return errors.Join(errs...)
}

// noKind returns the error for a section that selects no kind of target, or several.
func (c *Config) noKind(section string, valid []string) error {
	var kinds []string
	for _, r := range targetTable {
		if r.New != nil && slices.Contains(valid, r.Key) {
			kinds = append(kinds, r.Key)
		}
	}

	if len(kinds) == 1 {
		return c.errorf(section, "needs the key %s", kinds[0])
	}
	return c.errorf(section, "needs exactly one of the keys %s", either(kinds))
}

// checkTarget runs the target's own validation, and adds line and column to each error.
func (c *Config) checkTarget(section string, t deliver.Spec) error {
	var errs []error
	for _, e := range kind.SettingErrors(t.Check()) {
		errs = append(errs, c.errorf(keyBelow(section, e.Key), "%s", e.Text))
	}
	return errors.Join(errs...)
}

// warnOfTypes warns of a pattern that was probably meant as a list, or as "every type".
func (c *Config) warnOfTypes(t deliver.Spec) {
	key := targetKey(t.Name, "types")
	for _, pattern := range t.Types {
		words := strings.FieldsFunc(pattern, func(char rune) bool { return strings.ContainsRune(" \t,;|", char) })
		switch {
		case len(words) > 1:
			c.warnf(key, "%q matches only a type with exactly that name; for several types write [%s]", pattern, strings.Join(words, ", "))
		case slices.Contains([]string{"all", "any", "everything", ">", "#", ".*"}, strings.ToLower(pattern)):
			c.warnf(key, "%q does not match every type; remove the key to deliver all types", pattern)
		}
	}
}

// warnOfRequests warns of a webhook's likely mistakes, and of certificates that expire.
func (c *Config) warnOfRequests(section string, t deliver.Spec) {
	if hook, ok := t.To.(*webhook.Webhook); ok {
		for _, e := range hook.Warnings(t.Types) {
			c.warnf(keyBelow(section, e.Key), "%s", e.Text)
		}
	}
	for _, e := range t.ExpiringCertificates(time.Now()) {
		c.warnf(keyBelow(section, e.Key), "%s; %s", e.Text, deliver.RenewalAdvice)
	}
}

// warnOfSharedClientIDs warns of MQTT targets that have the same client id at the same broker.
func (c *Config) warnOfSharedClientIDs() {
	type client struct{ host, id string }
	users := map[client]string{}
	for _, t := range c.Targets {
		m, ok := t.To.(*mqtt.MQTT)
		if !ok || m.ClientID == "" {
			continue
		}

		key := client{strings.ToLower(m.Describe(t.Name).Host), m.ClientID}
		if other, taken := users[key]; taken {
			c.warnf(targetKey(t.Name, "client_id"), "the target %s has the same id at this broker, so they disconnect each other; give each its own", other)
		}
		users[key] = t.Name
	}
}

// templatedKeys are the keys of a target in which placeholders are filled in.
var templatedKeys = []string{"webhook", "headers", "topic"}

// warnOfPlaceholders warns of a placeholder such as {type} in a key that does not support
// placeholders.
func (c *Config) warnOfPlaceholders(section string) {
	for _, r := range targetRows(c.kindsOf(section)[0].Key, targetKeys()) {
		key := keyBelow(section, r.Key)
		g := c.given[key]
		if g == nil || slices.Contains(templatedKeys, r.Key) {
			continue
		}

		texts := []string{g.value.text}
		for _, item := range g.value.items {
			texts = append(texts, item.text)
		}
		if r.Type == Expression { // Outside a string, {type} is valid jq for an object.
			texts = jq.StringLiterals(g.value.text)
		}
		text := bracedVariable.ReplaceAllString(strings.Join(texts, " "), "")
		names := placeholder.Parse(text).Names

		switch {
		case names == nil:
			continue
		case r.Type == Expression:
			c.warnf(key, `{%s} is used as typed; in a jq string, write \(.%[1]s)`, names[0])
		case r.Type == Command && slices.ContainsFunc(strings.Fields(text), scriptOption.MatchString):
			continue // The braces may belong to the script.
		default:
			c.warnf(key, "{%s} is used as typed; placeholders are filled in only in %s", names[0], either(templatedKeys))
		}
	}
}

var (
	bracedVariable = regexp.MustCompile(`\$\{[A-Za-z_]\w*\}`)
	// shellVariable matches a header such as "$KEY" or "Bearer $KEY".
	shellVariable = regexp.MustCompile(`^(\w+ )?\$[A-Z_][A-Z0-9_]*$`)
)

// warnOfLiterals warns of text that looks like a variable or a reference, but is used as typed.
func (c *Config) warnOfLiterals(section string, t deliver.Spec) {
	if bracedVariable.MatchString(t.Name) {
		c.warnf(section, "variables are not expanded in a target's name")
	}
	if slices.ContainsFunc(t.Types, bracedVariable.MatchString) {
		c.warnf(keyBelow(section, "types"), "variables are not expanded in types; write the event types themselves")
	}

	if command, ok := t.To.(*command.Command); ok && len(command.Args) > 1 {
		isScript := slices.ContainsFunc(command.Args, scriptOption.MatchString)
		if !isScript && slices.ContainsFunc(command.Args[1:], bracedVariable.MatchString) {
			c.warnf(keyBelow(section, "command"), "the command receives ${NAME} in an argument as typed; let it read the variable, which it inherits, or write %s", throughShell)
		}
	}

	if g := c.given[keyBelow(section, "headers")]; g != nil {
		for _, p := range g.value.pairs {
			looksLikeReference := shellVariable.MatchString(p.value.text) || prefixedReference.MatchString(p.value.text)
			if looksLikeReference && !webhook.IsSecretHeader(p.key) {
				c.warnf(keyBelow(section, "headers."+p.key), "this value is sent as typed; write ${NAME} for a variable, or env:NAME or file:PATH as the whole value")
			}
		}
	}
}

// scriptOption matches the option with which a shell or an interpreter takes a script.
var scriptOption = regexp.MustCompile(`^-[a-z]{0,3}[ce]$`)
