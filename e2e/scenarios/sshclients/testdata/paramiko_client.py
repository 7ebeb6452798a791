# paramiko_client.py HOST USER LOGIN COMMAND: runs a command with the library's defaults, and exits with its status.
# LOGIN is a password, or the absolute path of a key.
import sys
import paramiko

host, user, login, command = sys.argv[1:]
client = paramiko.SSHClient()
client.set_missing_host_key_policy(paramiko.AutoAddPolicy())
secret = {"key_filename": login} if login.startswith("/") else {"password": login}
client.connect(host, username=user, look_for_keys=False, allow_agent=False, **secret)
_, output, _ = client.exec_command(command)
sys.stdout.buffer.write(output.read())
sys.exit(output.channel.recv_exit_status())
