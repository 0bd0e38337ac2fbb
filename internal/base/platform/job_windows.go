package platform

import (
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Job is a Windows job object that holds a program and all its descendants. Windows ends them if
// this process is killed.
type Job struct{ handle windows.Handle }

// StartJob starts a command in a new job. flags are added to the process creation flags. The caller
// must close the job.
func StartJob(cmd *exec.Cmd, flags uint32) (Job, error) {
	handle, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return Job{}, err
	}

	j := Job{handle}
	if err := j.start(cmd, flags); err != nil {
		j.Close()
		return Job{}, err
	}
	return j, nil
}

func (j Job) start(cmd *exec.Cmd, flags uint32) error {
	if err := setLimitFlags(j.handle, windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE); err != nil {
		return err
	}

	// The program starts suspended, so that it cannot start a child before it is in the job.
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_SUSPENDED | flags}
	if ext := strings.ToLower(filepath.Ext(cmd.Path)); ext == ".cmd" || ext == ".bat" {
		if err := wrapBatchFile(cmd); err != nil {
			return err
		}
	}
	keepQuotes(cmd)

	if err := cmd.Start(); err != nil {
		return err
	}
	if err := resumeInJob(j.handle, cmd.Process.Pid); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		cmd.ProcessState = nil // The program never ran, so it has no exit status.
		return err
	}
	return nil
}

// Kill ends the job's processes with status 1. If that fails, Close still ends them.
func (j Job) Kill() { _ = windows.TerminateJobObject(j.handle, 1) }

// Detach lets the job's processes outlive Close.
func (j Job) Detach() { _ = setLimitFlags(j.handle, 0) }

// Close ends the processes that remain.
func (j Job) Close() { _ = windows.CloseHandle(j.handle) }

// wrapBatchFile changes cmd to run its batch file through cmd.exe. Windows would do that by itself,
// but without quoting, so cmd.exe would interpret characters such as & in the arguments.
func wrapBatchFile(cmd *exec.Cmd) error {
	systemDir, err := windows.GetSystemDirectory()
	if err != nil {
		return err
	}

	words := append([]string{cmd.Path}, cmd.Args[1:]...)
	for i, word := range words {
		if word == "" || strings.ContainsAny(word, " \t&|<>^()\",;=") {
			words[i] = `"` + strings.ReplaceAll(word, `"`, `""`) + `"`
		}
	}

	cmd.Path = filepath.Join(systemDir, "cmd.exe")
	cmd.SysProcAttr.CmdLine = `cmd.exe /d /s /c "` + strings.Join(words, " ") + `"`
	return nil
}

// keepQuotes passes the script of `cmd /c SCRIPT` unchanged if it has quotes. Package exec would
// write them as \", which cmd.exe does not understand.
func keepQuotes(cmd *exec.Cmd) {
	args, n := cmd.Args, len(cmd.Args)
	if n < 3 {
		return
	}

	script := args[n-1]
	runsScript := strings.EqualFold(filepath.Base(args[0]), "cmd.exe") && strings.EqualFold(args[n-2], "/c")
	if runsScript && strings.Contains(script, `"`) {
		cmd.SysProcAttr.CmdLine = windows.ComposeCommandLine(args[:n-2]) + ` /s /c "` + script + `"`
	}
}

// setLimitFlags replaces a job's limit flags.
func setLimitFlags(job windows.Handle, flags uint32) error {
	var info windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	info.BasicLimitInformation.LimitFlags = flags

	ok, _, err := setInformationJobObject.Call(uintptr(job), windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&info)), unsafe.Sizeof(info))
	if ok != 0 {
		return nil
	}
	return err
}

var (
	// setInformationJobObject is called directly. The wrapper in package windows takes the pointer
	// as a uintptr, which would become invalid if the stack moved.
	setInformationJobObject = windows.NewLazySystemDLL("kernel32.dll").NewProc("SetInformationJobObject")

	// resumeProcess works without the main thread's handle, which package os has closed.
	resumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")
)

// resumeInJob puts a suspended process into a job, and lets it run.
func resumeInJob(job windows.Handle, pid int) error {
	const access = windows.PROCESS_SET_QUOTA | windows.PROCESS_TERMINATE | windows.PROCESS_SUSPEND_RESUME
	process, err := windows.OpenProcess(access, false, uint32(pid))
	if err != nil {
		return err
	}
	defer windows.CloseHandle(process)

	if err := windows.AssignProcessToJobObject(job, process); err != nil {
		return err
	}
	if status, _, _ := resumeProcess.Call(uintptr(process)); status != 0 {
		return windows.NTStatus(status)
	}
	return nil
}
