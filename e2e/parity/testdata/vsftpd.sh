# vsftpd for anonymous users, who may also upload. The two servers use different ports for data connections.
case $H in s1) first=9900 ;; *) first=10000 ;; esac
[ -e "$D/file" ] || seq 500000 >"$D/file"
mkdir -p "$D/$H.ftp/root/up" "$D/$H.ftp/empty"
chmod 755 "$D" "$D/$H.ftp" "$D/$H.ftp/root"
chown ftp "$D/$H.ftp/root/up"
cp -p "$D/file" "$D/$H.ftp/root/file"
cat >"$D/$H.ftp/conf" <<C
listen=YES
background=NO
anonymous_enable=YES
no_anon_password=YES
anon_root=$D/$H.ftp/root
secure_chroot_dir=$D/$H.ftp/empty
write_enable=YES
anon_upload_enable=YES
anon_umask=022
seccomp_sandbox=NO
pasv_min_port=$first
pasv_max_port=$((first + 90))
C
exec vsftpd "$D/$H.ftp/conf"
