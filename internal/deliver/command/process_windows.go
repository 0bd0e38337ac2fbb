package command

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// runProcess runs a program in a job object of its own, which its children join too. It reports
// whether it had to end that job because ctx ended.
func runProcess(ctx context.Context, cmd *exec.Cmd) (stopped bool, err error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return false, err
	}
	defer windows.CloseHandle(job)
	if err := limit(job, windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE); err != nil { // so it ends if outlog is killed
		return false, err
	}
	// The program starts suspended, so that it has no child before it is in the job. Its own process
	// group keeps Ctrl-C from it, so that it can finish during a graceful stop.
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_SUSPENDED | windows.CREATE_NEW_PROCESS_GROUP}
	if ext := strings.ToLower(filepath.Ext(cmd.Path)); ext == ".cmd" || ext == ".bat" {
		if err := throughInterpreter(cmd); err != nil {
			return false, err
		}
	}
	keepQuotes(cmd)
	if err := cmd.Start(); err != nil {
		return false, err
	}
	if err := resumeIn(job, cmd.Process.Pid); err != nil {
		_, _ = cmd.Process.Kill(), cmd.Wait()
		cmd.ProcessState = nil // it has not run
		return false, err
	}
	ended := make(chan struct{})
	keep := context.AfterFunc(ctx, func() {
		defer close(ended)
		_ = windows.TerminateJobObject(job, 1) // closing the job would end its processes too
	})
	err = cmd.Wait()
	if keep() {
		_ = limit(job, 0) // as on Unix, a program that ends by itself may leave children behind
		return false, err
	}
	<-ended
	return true, err
}

// throughInterpreter makes cmd.exe run a batch file. Windows would do that by itself, but without
// the quotes that keep cmd.exe from acting on a character such as & in an argument.
func throughInterpreter(cmd *exec.Cmd) error {
	system, err := windows.GetSystemDirectory()
	words := append([]string{cmd.Path}, cmd.Args[1:]...)
	for i, word := range words {
		if word == "" || strings.ContainsAny(word, " \t&|<>^()\",;=") {
			words[i] = `"` + strings.ReplaceAll(word, `"`, `""`) + `"`
		}
	}
	cmd.Path, cmd.SysProcAttr.CmdLine = filepath.Join(system, "cmd.exe"), `cmd.exe /d /s /c "`+strings.Join(words, " ")+`"`
	return err
}

// keepQuotes passes the script of `cmd /c SCRIPT` unchanged if it has quotes. Package exec would
// write them as \", which cmd.exe does not understand.
func keepQuotes(cmd *exec.Cmd) {
	args, n := cmd.Args, len(cmd.Args)
	if n >= 3 && strings.EqualFold(filepath.Base(args[0]), "cmd.exe") && strings.EqualFold(args[n-2], "/c") && strings.Contains(args[n-1], `"`) {
		cmd.SysProcAttr.CmdLine = windows.ComposeCommandLine(args[:n-2]) + ` /s /c "` + args[n-1] + `"`
	}
}

// limit sets a job's flags.
func limit(job windows.Handle, flags uint32) error {
	var info windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	info.BasicLimitInformation.LimitFlags = flags
	ok, _, err := setJob.Call(uintptr(job), windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&info)), unsafe.Sizeof(info))
	if ok != 0 {
		return nil
	}
	return err
}

var (
	// setJob is called directly, because package windows takes its pointer as a number, which a
	// growing stack would invalidate.
	setJob = windows.NewLazySystemDLL("kernel32.dll").NewProc("SetInformationJobObject")
	// resumeProcess needs no handle of the main thread, which package os has closed.
	resumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")
)

// resumeIn puts a suspended process into a job, and lets it run.
func resumeIn(job windows.Handle, pid int) error {
	process, err := windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE|windows.PROCESS_SUSPEND_RESUME, false, uint32(pid))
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

// ReapOrphans does nothing, because Windows has no zombies.
func ReapOrphans(context.Context) {}
