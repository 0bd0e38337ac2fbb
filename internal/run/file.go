package run

import (
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// file is outlog.yaml as it is written. schema.json describes the same.
type file struct {
	Database  list              `yaml:"database"`
	Table     string            `yaml:"table"`
	Columns   map[string]string `yaml:"columns"`
	Dir       string            `yaml:"dir"`
	Deliver   map[string]target `yaml:"deliver"`
	NATS      nats              `yaml:"nats"`
	Upstream  upstream          `yaml:"upstream"`
	Collect   collect           `yaml:"collect"`
	Retention string            `yaml:"retention"`
	MaxDisk   string            `yaml:"max_disk"`
	HTTP      string            `yaml:"http"`
	Token     string            `yaml:"token"`
	ReadToken string            `yaml:"read_token"`
	Public    string            `yaml:"public_host"`
	Notify    string            `yaml:"notify"`
	NetworkFS bool              `yaml:"allow_network_fs"`
}

// target is one entry below deliver.
type target struct {
	Webhook     string            `yaml:"webhook"`
	Command     texts             `yaml:"command"`
	Pull        bool              `yaml:"pull"`
	Types       list              `yaml:"types"`
	Secrets     list              `yaml:"secrets"`
	Headers     map[string]string `yaml:"headers"`
	Allow       list              `yaml:"allow"`
	Concurrency int               `yaml:"concurrency"`
	Timeout     string            `yaml:"timeout"`
	Attempts    int               `yaml:"attempts"`
	OnDead      string            `yaml:"on_dead"`
	From        string            `yaml:"from"`
}

// nats is broker.NATS.
type nats struct {
	Listen   string `yaml:"listen"`
	Token    string `yaml:"token"`
	URL      string `yaml:"url"`
	Name     string `yaml:"name"`
	Subject  string `yaml:"subject"`
	Replicas int    `yaml:"replicas"`
	Creds    string `yaml:"creds"`
	CA       string `yaml:"ca"`
	Cert     string `yaml:"cert"`
	Key      string `yaml:"key"`
}

// texts is a sequence of texts.
type texts []string

// UnmarshalYAML is yaml.NodeUnmarshaler. Inside of braces the library takes
// [env:NAME], which has no space after its colon, for a mapping.
func (l *texts) UnmarshalYAML(node ast.Node) error {
	if s, ok := node.(*ast.SequenceNode); ok {
		for i, item := range s.Values {
			if pair, ok := only(item); ok {
				colon, value := pair.Start.Position, pair.Value.GetToken()
				if colon.Line == value.Position.Line && colon.Column+1 == value.Position.Column {
					whole := *value
					whole.Value = pair.Key.GetToken().Value + ":" + value.Value
					whole.Position = pair.Key.GetToken().Position
					s.Values[i] = ast.String(&whole)
				} else {
					return &yaml.SyntaxError{Token: pair.Start, Message: spaceAfterColon}
				}
			}
		}
	}
	return yaml.NodeToValue(node, (*[]string)(l))
}

// spaceAfterColon explains a value that YAML takes for a key with a value.
const spaceAfterColon = "a value has a space after a colon; remove it, as in env:NAME, or put quotes around the value"

// only returns the pair of a mapping that has exactly one.
func only(node ast.Node) (*ast.MappingValueNode, bool) {
	if m, ok := node.(*ast.MappingNode); ok && len(m.Values) == 1 {
		return m.Values[0], true
	}
	pair, ok := node.(*ast.MappingValueNode)
	return pair, ok
}

// list is a sequence of texts, or a single one.
type list []string

// UnmarshalYAML is yaml.NodeUnmarshaler.
func (l *list) UnmarshalYAML(node ast.Node) error {
	if _, ok := node.(ast.ScalarNode); ok && node.Type() != ast.NullType {
		if t := node.GetToken(); t.Type == token.StringType && strings.Contains(t.Value, ",") {
			return &yaml.SyntaxError{Token: t, Message: "a list needs brackets: [first, second]; put quotes around a single value with a comma"}
		}
		var one string
		err := yaml.NodeToValue(node, &one)
		*l = list{one}
		return err
	}
	return (*texts)(l).UnmarshalYAML(node)
}
