# The boot sector of the VM of `pvc cluster test`. A test in guest.rs assembles it, and compares the result with guest.bin.
#
# Each round checks that 16 MiB of memory and one of 16 sectors have the numbers that were written last, and writes the next ones.
# After every 16 rounds it prints "pvc round NUMBER", in hexadecimal. After a failure it prints "pvc failure WHAT", and halts.
    .intel_syntax noprefix
    .code16
    .set BASE, 0x7c00
    .set BUFFER, 0x8000
    .set SECTORS, 16
    .set MEMORY_START, 16 << 20
    .set MEMORY_END, 32 << 20
    .set SERIAL_DATA, 0x3f8
    .set SERIAL_STATUS, 0x3fd

start:
    cli
    cld
    xor ax, ax
    mov ds, ax
    mov es, ax
    mov ss, ax
    mov sp, BASE
    mov [BASE + drive - start], dl

round:
    # Only protected mode reaches memory above 1 MiB. The BIOS loads its own descriptor table.
    cli
    lgdt [BASE + descriptors - start]
    mov eax, cr0
    or al, 1
    mov cr0, eax
    mov bx, 8
    mov fs, bx
    mov ecx, [BASE + rounds - start]
    lea edx, [ecx + 1]
    mov edi, MEMORY_START
    mov si, BASE + lost_memory - start
page:
    jecxz 1f
    cmp fs:[edi], ecx
    jne fail
1:  mov fs:[edi], edx
    add edi, 4096
    cmp edi, MEMORY_END
    jb page
    and al, ~1
    mov cr0, eax
    xor bx, bx
    mov fs, bx
    sti

    # Round N finds N + 1 - SECTORS in its sector, or 0 on the new disk.
    and cl, SECTORS - 1
    inc cl
    mov [BASE + sector - start], cl
    mov ah, 0x42
    call disk
    inc dword ptr [BASE + rounds - start]
    mov ecx, [BASE + rounds - start]
    mov eax, ecx
    sub eax, SECTORS
    jae 1f
    xor eax, eax
1:  mov si, BASE + lost_block - start
    cmp [BUFFER], eax
    jne fail
    mov [BUFFER], ecx
    mov ah, 0x43
    call disk

    test byte ptr [BASE + rounds - start], SECTORS - 1
    jnz rest
    mov si, BASE + progress - start
    call print
    mov ebx, [BASE + rounds - start]
    mov cx, 8
digit:
    rol ebx, 4
    mov al, bl
    and al, 15
    add al, '0'
    cmp al, '9'
    jbe 1f
    add al, 'a' - '9' - 1
1:  call put
    loop digit
    mov al, '\n'
    call put
rest:
    # Until the timer's next tick, in 55 ms.
    sti
    hlt
    jmp round

# Reads (AH = 0x42) or writes (0x43) the sector.
disk:
    xor al, al
    mov dl, [BASE + drive - start]
    mov si, BASE + request - start
    int 0x13
    mov si, BASE + disk_error - start
    jc fail
    ret

# SI points to the cause.
fail:
    cli
    push si
    mov si, BASE + failure - start
    call print
    pop si
    call print
1:  hlt
    jmp 1b

print:
    lodsb
    test al, al
    jz done
    call put
    jmp print

put:
    mov ah, al
    mov dx, SERIAL_STATUS
1:  in al, dx
    test al, 0x20
    jz 1b
    mov al, ah
    mov dx, SERIAL_DATA
    out dx, al
done:
    ret

progress:    .asciz "pvc round "
failure:     .asciz "pvc failure "
lost_memory: .asciz "a page of its memory is lost\n"
lost_block:  .asciz "a block of its disk is lost\n"
disk_error:  .asciz "its disk has an I/O error\n"

    .balign 4, 0
rounds:      .long 0
# The disk address packet: its size, one sector, the buffer, the sector's number.
request:     .word 16, 1, BUFFER, 0
sector:      .quad 0
drive:       .byte 0
# The table's first entry is never read, so it holds the table's limit and address. The second is a data segment of 4 GiB.
descriptors: .word 15
             .long BASE + descriptors - start
             .word 0
             .quad 0x00cf93000000ffff

    .org 510
    .word 0xaa55
