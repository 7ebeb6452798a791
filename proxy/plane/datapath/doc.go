package datapath
