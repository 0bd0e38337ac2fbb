package cli

import (
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"outlog/internal/cli/locate"
	"outlog/internal/run/settings"
)

// settingFlags gives a command a flag for each row of the settings table. It only collects the
// values as text, and package settings parses them.
type settingFlags struct {
	values map[string][]string
}

// settingsCommand is a command that embeds settingFlags.
type settingsCommand interface {
	// services returns the services whose flags the command accepts.
	services() []settings.Service
	// flagValues returns the map in which the parser stores the values, by flag name.
	flagValues() map[string][]string
}

func (f *settingFlags) flagValues() map[string][]string {
	if f.values == nil {
		f.values = map[string][]string{}
	}
	return f.values
}

// A command embeds one of these types to accept the settings of run, of serve, or of both.
type (
	runFlags struct {
		configFile
		settingFlags
	}
	serveFlags struct{ settingFlags }
	// anyServiceFlags is for commands that examine whichever service a directory belongs to.
	anyServiceFlags struct {
		configFile
		settingFlags
	}
)

func (runFlags) services() []settings.Service   { return []settings.Service{settings.Run} }
func (serveFlags) services() []settings.Service { return []settings.Service{settings.Serve} }
func (anyServiceFlags) services() []settings.Service {
	return []settings.Service{settings.Run, settings.Serve}
}

// configFile is the flag of the commands that read outlog.yaml.
type configFile struct {
	File string `placeholder:"FILE" predictor:"file" help:"Configuration file. Default: ./outlog.yaml."`
}

// addSettingFlags adds the flags of the table to the commands that accept them, and --file to the
// commands that work on a data directory.
func addSettingFlags(app *kong.Application) {
	for _, leaf := range app.Leaves(false) {
		if worksOnDir(leaf) && findFlag(leaf, "file") == nil {
			const help = "Use the data directory and the settings of this configuration file."
			leaf.Flags = append(leaf.Flags, newFlag("file", "FILE", help, false, nil))
		}

		command, ok := leaf.Target.Addr().Interface().(settingsCommand)
		if !ok {
			continue
		}
		for _, s := range command.services() {
			for _, r := range settings.Rows(s) {
				if r.Flag != "" {
					addSettingFlag(leaf, s, r, command.flagValues())
				}
			}
		}
	}
}

// addSettingFlag adds the flag of one setting to a command, and names the service's variable in
// its help. The flag stores what the user types in values.
func addSettingFlag(command *kong.Node, service settings.Service, row *settings.Row, values map[string][]string) {
	// The flag exists already if the command accepts the same setting of another service.
	flag := findFlag(command, row.Flag)
	if flag == nil {
		help := strings.ReplaceAll(row.Description(), "`", "")
		flag = newFlag(row.Flag, row.Placeholder, help, row.Type == settings.Bool, func(text string) {
			if row.List {
				values[row.Flag] = append(values[row.Flag], kong.SplitEscaped(text, ',')...)
			} else {
				values[row.Flag] = []string{text}
			}
		})
		command.Flags = append(command.Flags, flag)
	}

	variable := row.Variable(service)
	if variable != "" && !slices.Contains(flag.Envs, variable) {
		flag.Envs = append(flag.Envs, variable)
		flag.Help += " ($" + variable + ")"
	}
}

// newFlag returns a flag that stores its text in its Target. It also calls set, unless that is
// nil.
func newFlag(name, placeholder, help string, isSwitch bool, set func(string)) *kong.Flag {
	f := &kong.Flag{
		PlaceHolder: placeholder,
		Value: &kong.Value{
			Name:   name,
			Help:   help,
			Tag:    &kong.Tag{},
			Mapper: textMapper{isSwitch, set},
			Target: reflect.ValueOf(new(string)).Elem(),
		},
	}
	f.Value.Flag = f
	return f
}

// textMapper reads the text of a flag. A switch may have a value after an equals sign.
type textMapper struct {
	isSwitch bool
	set      func(string)
}

func (m textMapper) IsBool() bool { return m.isSwitch }

func (m textMapper) Decode(ctx *kong.DecodeContext, target reflect.Value) error {
	text := "true"
	if !m.isSwitch || ctx.Scan.Peek().Type == kong.FlagValueToken {
		if err := ctx.Scan.PopValueInto("value", &text); err != nil {
			return err
		}
	}

	target.SetString(text)
	if m.set != nil {
		m.set(text)
	}
	return nil
}

func findFlag(command *kong.Node, name string) *kong.Flag {
	if i := slices.IndexFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == name }); i >= 0 {
		return command.Flags[i]
	}
	return nil
}

// worksOnDir reports whether a command embeds dataDir.
func worksOnDir(command *kong.Node) bool {
	_, ok := command.Target.Addr().Interface().(interface{ log() locate.Log })
	return ok
}

// isFlagSet reports whether the command line or the environment sets a flag.
func isFlagSet(parsed *kong.Context, f *kong.Flag) bool {
	return slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == f }) ||
		slices.ContainsFunc(f.Envs, func(name string) bool { return os.Getenv(name) != "" })
}

// restrictEnvVars removes the environment variable from every flag that is not a setting, except
// --json. A variable that was meant for something else must not change what a command shows.
func restrictEnvVars(app *kong.Application) {
	keep := map[string]bool{"json": true}
	for _, r := range settings.Rows(settings.Serve) {
		keep[r.Flag] = true
	}

	for _, leaf := range app.Leaves(false) {
		for _, f := range leaf.Flags {
			if !keep[f.Name] {
				f.Envs = nil
				f.Tag.Envs = nil
			}
		}
	}
}

// unsetEmptyEnvVars treats an empty environment variable as unset.
func unsetEmptyEnvVars() {
	for _, e := range os.Environ() {
		if name, value, _ := strings.Cut(e, "="); value == "" && strings.HasPrefix(name, "OUTLOG_") {
			_ = os.Unsetenv(name)
		}
	}
}
