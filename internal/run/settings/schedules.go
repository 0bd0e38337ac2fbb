package settings

import (
	"errors"
	"slices"
	"strings"
	"time"

	"outlog/event"
	"outlog/internal/deliver"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/health"
	"outlog/internal/scheduled"
	"outlog/schedule"
)

const schedulesKey = "schedules"

// scheduleSpec is a schedule as the file has it.
type scheduleSpec struct {
	cron, zone string
	expires    time.Duration
}

// scheduleTable has a row for each setting of a schedule.
var scheduleTable = []Row{
	{
		Key:           "cron",
		DefaultHelp:   "required",
		scheduleField: func(s *scheduleSpec) any { return &s.cron },
		Help:          `When it runs: the five fields of a crontab, a word such as "@daily", or an interval such as "@every 90s".`,
	},
	{
		Key:           "timezone",
		DefaultHelp:   "the machine's",
		scheduleField: func(s *scheduleSpec) any { return &s.zone },
		Help:          "Time zone of cron, such as UTC or Europe/Berlin.",
	},
	{
		Key:           "expires",
		Type:          Duration,
		Min:           "1s",
		DefaultHelp:   "never",
		scheduleField: func(s *scheduleSpec) any { return &s.expires },
		Help:          "Skip a run that has not made its first attempt within this time after it was due, such as 30m.",
	},
}

func scheduleKeys() (keys []string) {
	for _, r := range scheduleTable {
		keys = append(keys, r.Key)
	}
	return keys
}

// jobKeys returns the keys with which a schedule describes a target of its own.
func jobKeys() []string {
	return slices.DeleteFunc(targetKeys(), func(key string) bool { return key == "types" })
}

// withJobTargets adds an entry to those below deliver for each schedule that has the keys of a target.
func (c *Config) withJobTargets(targets []yamlPair) (_ []yamlPair, err error) {
	section := c.raw[schedulesKey]
	if section == nil {
		return targets, nil
	}

	for _, entry := range section.value.pairs {
		job := filterKeys(entry.value, jobKeys())
		if len(job.pairs) == 0 {
			continue
		}
		if jobErr := c.checkJobTarget(entry.key, job, targets); jobErr != nil {
			err = errors.Join(err, jobErr)
			continue
		}

		add := func(key, text string) {
			value := &yamlValue{position: entry.position, text: text, isQuoted: true}
			job.pairs = append(job.pairs, yamlPair{position: entry.position, key: key, value: value})
		}
		add("types", entry.key)
		if !job.has("timeout") && job.get("pull") == nil {
			add("timeout", "24h") // Like cron, outlog ends no job unless it is asked to.
		}
		if !job.has("attempts") && job.has("command") {
			add("attempts", "1") // Nor does cron repeat one.
		}
		targets = append(targets, yamlPair{position: entry.position, key: entry.key, value: job})
		c.jobTargets = append(c.jobTargets, entry.key)
	}
	return targets, err
}

// checkJobTarget refuses a schedule's own target that has no kind, or the name of another target.
func (c *Config) checkJobTarget(name string, job *yamlValue, targets []yamlPair) error {
	key := keyBelow(schedulesKey, name)

	isKind := func(r Row) bool { return r.NewTarget != nil && job.get(r.Key) != nil }
	if !slices.ContainsFunc(targetTable, isKind) {
		return c.errorf(key, "%s belongs to a target; add a command or a webhook here, "+
			"or move it to the target that does the job", job.pairs[0].key)
	}

	isFlagTarget := name == flagTarget && c.Webhook != ""
	if isFlagTarget || slices.ContainsFunc(targets, func(target yamlPair) bool { return target.key == name }) {
		return c.errorf(key, "another target has this name too; rename one, or move the target's keys below deliver")
	}
	return nil
}

// raiseMaxDelay keeps health from calling a job late while it is within a timeout that the user has set.
func (c *Config) raiseMaxDelay(spec *deliver.Spec) {
	isTimeoutExplicit := c.raw[keyBelow(schedulesKey, spec.Name)].value.has("timeout")
	if isTimeoutExplicit && spec.MaxDelay == 0 && spec.Timeout > health.DefaultMaxDelay {
		spec.MaxDelay = spec.Timeout
		spec.IsMaxDelayDerived = true
		c.raw[targetKey(spec.Name, "max_delay")] = c.raw[targetKey(spec.Name, "timeout")]
	}
}

// keyAsWritten returns the key that the file has for a setting of a schedule's own target, and otherwise key.
func (c *Config) keyAsWritten(key string) string {
	for _, name := range c.jobTargets {
		rest, hasPrefix := strings.CutPrefix(key, targetKey(name, ""))
		isOwnKey := rest == "" || slices.ContainsFunc(targetKeys(), func(k string) bool { return strings.HasPrefix(rest+".", "."+k+".") })
		if hasPrefix && isOwnKey {
			return keyBelow(schedulesKey, name) + rest
		}
	}
	return key
}

// scheduleSettings lists the effective settings of the schedules, without those of their own targets.
func (c *Config) scheduleSettings() (list []Setting) {
	for _, s := range c.Schedules {
		for i := range scheduleTable {
			row := &scheduleTable[i]
			setting, _ := c.describeSetting(row, keyBelow(keyBelow(schedulesKey, s.Name), row.Key))
			list = append(list, setting)
		}
	}
	return list
}

// decodeSchedules decodes the entries below the key schedules.
func (d *decoder) decodeSchedules(v *yamlValue) (all []schedule.Options, err error) {
	if v.kind != mapping {
		return nil, errors.New(`write each schedule as a key without a dash, as in report: { cron: "30 2 * * *", command: ./report }`)
	}

	for _, entry := range v.pairs {
		s, entryErr := d.decodeSchedule(schedulesKey+"."+entry.key, entry)
		if entryErr != nil {
			err = errors.Join(err, entryErr)
			continue
		}
		all = append(all, s)
	}
	return all, err
}

func (d *decoder) decodeSchedule(section string, entry yamlPair) (s schedule.Options, err error) {
	d.raw[section] = &rawSetting{position: entry.position, value: entry.value}
	for _, pair := range entry.value.pairs {
		key := keyBelow(section, pair.key)
		if slices.Contains(jobKeys(), pair.key) {
			continue // See withJobTargets.
		}
		if !slices.Contains(scheduleKeys(), pair.key) {
			err = errors.Join(err, d.unknownKeyError(key, pair, slices.Concat(scheduleKeys(), jobKeys())))
		} else if !pair.value.isEmpty() {
			d.raw[key] = &rawSetting{position: pair.position, value: pair.value}
		}
	}

	var spec scheduleSpec
	for i := range scheduleTable {
		row := &scheduleTable[i]
		err = errors.Join(err, d.decode(row, section+"."+row.Key, row.scheduleField(&spec)))
	}
	if err != nil {
		return s, err
	}
	if spec.cron == "" {
		return s, d.errorf(section, `cron is missing; write { cron: "30 2 * * *" }, or { cron: "@every 5m" }`)
	}

	s = schedule.Options{Name: entry.key, Cron: spec.cron, Location: time.Local, Expires: spec.expires}
	s.Event = event.Define[schedule.Run](consumerstate.RunAggregateType, entry.key)
	if strings.EqualFold(spec.zone, "UTC") {
		s.Location = time.UTC
	} else if spec.zone != "" {
		if s.Location, err = time.LoadLocation(spec.zone); err != nil {
			return s, d.errorf(section+".timezone", "unknown time zone %q; write a name such as UTC or Europe/Berlin", spec.zone)
		}
	}
	return s, d.checkSchedule(section, s)
}

// checkSchedule translates the refusals of package scheduled into the terms of the file.
func (d *decoder) checkSchedule(section string, s schedule.Options) (err error) {
	scheduled.Check([]schedule.Options{s}, func(field, _, reason string) {
		switch strings.TrimPrefix(field, "Schedules[0].") {
		case "Name":
			err = errors.Join(err, d.errorf(section, "the name %s", reason))
		case "Cron":
			err = errors.Join(err, d.errorf(section+".cron", "%s", strings.Replace(reason, "Location", "timezone", 1)))
		case "Location":
			err = errors.Join(err, d.errorf(section, "the variable TZ names no time zone; correct it, or set timezone"))
		}
	})
	return err
}

// LinkSchedules tells each target which of its types are scheduled. It refuses a schedule whose runs nothing gets.
func (c *Config) LinkSchedules() (err error) {
	for _, s := range c.Schedules {
		hasReceiver := c.IsSite() || c.IsSet("nats")
		for i, target := range c.Targets {
			if slices.Contains(target.Types, s.Name) {
				c.Targets[i].ScheduledTypes = append(target.ScheduledTypes, s.Name)
				hasReceiver = true
			}
		}
		if !hasReceiver {
			err = errors.Join(err, c.errorf(schedulesKey+"."+s.Name,
				"nothing does this job; give it a command or a webhook, or add %s to the types of a target", s.Name))
		}
	}
	return err
}
