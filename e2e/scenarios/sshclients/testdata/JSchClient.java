// Like paramiko_client.py, for JSch.
import com.jcraft.jsch.ChannelExec;
import com.jcraft.jsch.JSch;

public class JSchClient {
    public static void main(String[] arguments) throws Exception {
        String host = arguments[0], user = arguments[1], login = arguments[2], command = arguments[3];
        var library = new JSch();
        var session = library.getSession(user, host);
        session.setConfig("StrictHostKeyChecking", "no");
        if (login.startsWith("/")) {
            library.addIdentity(login);
        } else {
            session.setPassword(login);
        }
        session.connect();
        var channel = (ChannelExec) session.openChannel("exec");
        channel.setCommand(command);
        var output = channel.getInputStream();
        channel.connect();
        output.transferTo(System.out);
        System.out.flush();
        while (!channel.isClosed()) {
            Thread.sleep(5); // the library has no call that waits
        }
        System.exit(channel.getExitStatus());
    }
}
