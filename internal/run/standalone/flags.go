package standalone

import (
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"outlog/internal/cli"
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

// AddSettingFlags adds the flags of the table to the commands that accept them, and --file to the
// commands that work on a data directory.
func (binary) AddSettingFlags(app *kong.Application) {
	for _, leaf := range app.Leaves(false) {
		if cli.WorksOnDir(leaf) && cli.FindFlag(leaf, "file") == nil {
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
	flag := cli.FindFlag(command, row.Flag)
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

// mainSettings are the settings that a command's help shows as flags. It accepts the others too.
var mainSettings = map[string][]string{
	"run":       {"db", "webhook", "table", "from", "dir", "http", "token", "join", "hub", "log-level"},
	"check":     {"db", "webhook", "table", "from", "dir"},
	"send-test": {"db", "webhook", "dir", "notify", "heartbeat"},
	"secret":    {"db", "dir"},
	"config":    {"db", "dir"},
	"doctor":    {"db", "dir", "token"},
	"serve":     {"dir", "http", "token", "retention", "max-disk", "nats-url", "nats-listen", "log-level"},
}

// HideMinorSettings hides the flags of the settings that are not in mainSettings, and returns
// how many it has hidden.
func (binary) HideMinorSettings(command *kong.Node) (n int) {
	cmd, ok := command.Target.Addr().Interface().(settingsCommand)
	if !ok {
		return 0
	}

	for _, s := range cmd.services() {
		for _, r := range settings.Rows(s) {
			f := cli.FindFlag(command, r.Flag)
			isMain := slices.Contains(mainSettings[command.Name], r.Flag)
			if f != nil && !f.Hidden && !isMain {
				f.Hidden = true
				n++
			}
		}
	}
	return n
}
