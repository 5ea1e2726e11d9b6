# A boot sector that counts in its disk's second sector. It stops for good if a write fails, or if the disk does not
# have the number that it wrote last.
        .code16
        xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        mov $0x02, %ah          # read
        call transfer
count:  incl 0x8000
        mov 0x8000, %esi
        mov $0x03, %ah          # write
        call transfer
        sti
        hlt                     # until the timer's next tick
        movl $0, 0x8000
        mov $0x02, %ah
        call transfer
        cmp 0x8000, %esi
        je count
stop:   cli
        hlt
        jmp stop

# The BIOS has left the disk's number in dl.
transfer:
        mov $1, %al
        mov $0x8000, %bx
        mov $2, %cx
        xor %dh, %dh
        int $0x13
        jc stop
        ret

        .org 510
        .word 0xaa55
