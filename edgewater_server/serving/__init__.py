"""What all servers share: listening sockets, the web server, password files and the supervision of processes."""
