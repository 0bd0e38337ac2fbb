package run

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"outlog/internal/deliver"
)

// Setting is a value that is in force, and where it comes from.
type Setting struct {
	Name   string `json:"name"` // such as deliver.crm.types
	Value  any    `json:"value"`
	Source string `json:"source"` // default, or the file with its line
}

// usual holds the defaults of optional keys.
var usual = map[string]any{
	"table": "outbox", "retention": "for ever", "max_disk": "no limit", "http": DefaultHTTP, "allow_network_fs": false, "nats.subject": "outlog", "nats.replicas": 1,
	"concurrency": deliver.DefaultConcurrency, "timeout": deliver.DefaultTimeout.String(), "attempts": deliver.DefaultAttempts, "on_dead": "block", "from": "now",
	"types": []string{"*"},
}

// Settings lists all values in force, by the order of the file's keys. Secrets are shown
// as the references that the file has.
func (c *Config) Settings() (list []Setting) {
	d := c.document
	var below func(path string, v reflect.Value)
	below = func(path string, v reflect.Value) {
		for i := range v.NumField() {
			key, field := v.Type().Field(i).Tag.Get("yaml"), v.Field(i)
			name := strings.TrimPrefix(path+"."+key, ".")
			switch {
			case key == ",inline":
				below(path, field)
			case key == "deliver":
				for _, target := range slices.Sorted(maps.Keys(d.values.Deliver)) {
					below("deliver."+target, reflect.ValueOf(d.values.Deliver[target]))
				}
			case field.Kind() == reflect.Struct:
				below(name, field)
			default:
				if s, ok := c.setting(name, key, field); ok {
					list = append(list, s)
				}
			}
		}
	}
	below("", reflect.ValueOf(d.values))
	return list
}

// setting is one value; ok is false for one that is not there and has no default.
func (c *Config) setting(name, key string, v reflect.Value) (s Setting, ok bool) {
	s = Setting{Name: name, Value: v.Interface(), Source: "default"}
	if place := c.document.places[name]; place != nil {
		s.Source = fmt.Sprintf("%s:%d", c.document.file, place.Line)
		return s, true
	}
	if !v.IsZero() {
		s.Source = "command line"
		return s, true
	}
	if name == "dir" {
		s.Value = c.Dir
		return s, true
	}
	target := strings.TrimSuffix(strings.TrimPrefix(name, "deliver."), "."+key)
	switch t := c.document.values.Deliver[target]; {
	case key == "secrets":
		s.Value = "made by outlog; `outlog secret " + target + "` prints it"
		return s, t.Webhook != ""
	case key == "concurrency" && t.Pull:
		s.Value = deliver.DefaultPullConcurrency
		return s, true
	case key == "timeout" && t.Pull:
		return s, false
	}
	if s.Value, ok = usual[name]; !ok && strings.HasPrefix(name, "deliver.") {
		s.Value, ok = usual[key]
	}
	return s, ok
}
